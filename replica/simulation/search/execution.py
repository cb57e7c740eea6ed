"""Executes the actions of one schedule on a new cluster, and checks each step."""

from __future__ import annotations

from collections import defaultdict
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from replica.consensus.codec import Codec
from replica.consensus.frontiers import covers, joined
from replica.consensus.interface import (
    Configuration,
    Event,
    Message,
    PeerReset,
    Proposed,
    ProtocolSpec,
    ReadRequested,
    Received,
    Reconfigure,
    ReplicaId,
    Send,
    Yield,
)
from replica.driver.protocol_driver import StepResult
from replica.simulation.declarations import has_leases
from replica.simulation.environment.disk import encode_writes
from replica.simulation.environment.world import World
from replica.simulation.faults.stale_messages import kind_of
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.search.node import Node
from replica.simulation.search.oracles import LogOracle, RegisterHistory
from replica.simulation.search.requests import create_command
from replica.simulation.search.schedule import Action, Schedule
from replica.simulation.search.tracing import trace_action, trace_result, trace_send

ACTION_S: Final = 0.001
"""The distance between two actions in the trace. The replicas' clocks advance only when the schedule says so."""

CHECK_EVERY: Final = 16
"""Actions between two calls of `Protocol.check`."""


class Packet(msgspec.Struct, eq=False, gc=False):
    """A message to one recipient. It stays available after its delivery, since the network may duplicate it."""

    delivery: Action
    message: Message
    data: bytes
    sent_in: int
    """The index of the action that sent it."""
    incarnation: int
    """The recipient's incarnation and, in ``ballot``, its ballot at that time."""
    ballot: str
    epoch: int
    """The sender's. As in the node, a replica receives no message of another epoch."""
    delivered: bool = False


Inbox: TypeAlias = dict[tuple[ReplicaId, str], list[Packet]]
"""Everything that was sent to one replica, by sender and type."""


class Step(msgspec.Struct, gc=False):
    """An executed action, and what it led to."""

    action: Action
    received: Packet | None = None
    sent: list[Packet] = []
    wrote: bool = False
    applied: bool = False
    decided: bool = False
    """True if it delivered a position for the first time in the cluster, or answered a command."""
    served: tuple[int, ...] = ()
    """The reads that it completed."""


class Execution:
    """A cluster in which nothing happens except through `execute`."""

    def __init__(
        self,
        world: World,
        spec: ProtocolSpec,
        configuration: Configuration,
        codec: Codec,
        checker: InvariantChecker,
        *,
        setting: Schedule,
        shared_clock: bool,
    ) -> None:
        self.world = world
        self.capabilities = spec.capabilities
        self._tables = frozenset(spec.tables)
        self._codec = codec
        self._checker = checker
        self._setting = setting
        self.shared_clock = shared_clock
        self.has_leases = has_leases(spec, configuration.options)
        self.nodes = {each: Node(each, spec, configuration, codec, world.seed) for each in configuration.replicas}
        for node, rate in zip(self.nodes.values(), setting.rates, strict=False):
            node.rate = rate
        self.inboxes: dict[ReplicaId, Inbox] = {replica: defaultdict(list) for replica in self.nodes}
        self.steps: list[Step] = []
        self._configuration = configuration
        self._ledgers = {replica: node.store.ledger for replica, node in self.nodes.items()}
        self.oracle = LogOracle(configuration, checker, self._ledgers)
        self._history: RegisterHistory | None = None

    @property
    def schedule(self) -> Schedule:
        """The actions since `start`, including one that failed."""
        return replace(self._setting, actions=tuple(step.action for step in self.steps[len(self.nodes) :]))

    def start(self) -> None:
        """Enter the first epoch, and start every replica."""
        if self.capabilities.registers:
            self._history = RegisterHistory(self.world, self._configuration, self._checker, self._ledgers)
        else:
            self._checker.entered(self._configuration)
        for replica in self.nodes:
            self.execute(Action("restart", replica))

    def finish(self) -> None:
        """Apply the checks that do not follow every action."""
        for node in self.nodes.values():
            node.driver.protocol.check()
        if self._history is not None:
            self._history.check()

    def execute(self, action: Action) -> Step:
        """Execute one action. Raises `Violation`, or whatever the protocol raises."""
        node, world, step = self.nodes[action.replica], self.world, Step(action)
        self.steps.append(step)
        world.now += ACTION_S
        if action.seconds:
            for each in self.nodes.values() if self.shared_clock else (node,):
                each.now += action.seconds * each.rate
        if action.kind == "deliver":
            packets = self.inboxes[action.replica].get((action.peer, action.detail), ())
            if action.number >= len(packets) or packets[action.number].epoch != node.driver.epoch:
                return step
            step.received = packets[action.number]
            step.received.delivered = True
        if world.trace.readable:
            trace_action(world, node, action, self._codec, step.received.data if step.received else b"")
        if action.kind != "wait":
            self._handle(node, self._dispatch(node, step), step)
        if len(self.steps) % CHECK_EVERY == 0:
            node.driver.protocol.check()
        return step

    def _dispatch(self, node: Node, step: Step) -> StepResult:
        action = step.action
        events: list[Event] = []
        match action.kind:
            case "deliver" if step.received is not None:
                events = [Received(action.peer, self._codec.decode_message(step.received.data))]
            case "sync":
                return node.sync(action.number)
            case "propose" | "read":
                events = [self._request(node, action)]
            case "restart":
                return node.restart(power=action.detail == "power")
            case "snapshot":
                return node.take_snapshot()
            case "install":
                return node.install_snapshot(self.nodes[action.peer])
            case "enter":
                return node.enter_epoch(self.nodes.get(action.peer))
            case "seal":
                current = node.driver.configuration
                retired = (*current.retired, len(self.nodes) + 1 + action.number)
                events = [Reconfigure(action.number, replace(current, epoch=current.epoch + 1, retired=retired))]
            case "yield":
                events = [Yield(action.peer)]
            case "reset":
                events = [PeerReset(action.peer)]
        node.queued += events
        if action.batched:
            return StepResult()
        events, node.queued = node.queued, []
        return node.driver.step(node.now, events)

    def _request(self, node: Node, action: Action) -> Event:
        (self._history or self.oracle).on_request(action)
        footprints = self.capabilities.footprints or not self.capabilities.total_order
        command = create_command(action.detail, action.number, footprints=footprints)
        if action.kind == "propose":
            return Proposed((command,))
        node.reads[action.number] = node.state.frontier
        by_lease = "lease" in node.driver.capabilities.reads and action.number % 4 != 0
        return ReadRequested(action.number, command.footprint, by_lease)

    def _handle(self, node: Node, result: StepResult, step: Step) -> None:
        node.status = node.driver.status()
        if self.world.trace.readable:
            trace_result(self.world, node, result)
        if result.group:
            step.wrote = True
            node.store.submit(result.group, encode_writes(result.writes, self._codec.encode, self._tables))
        for send in result.sends:
            self._send(node, send, step)
        if result.installs or result.deliveries or result.answers:
            self._apply(node, result, step)
        if result.sealed is not None:
            step.decided |= self.oracle.on_seal(node.replica, result.sealed, node.state)
        for rejection in result.rejections:
            if rejection.definite:
                self.oracle.on_refused(rejection.command)
        node.snapshot_request = node.snapshot_request or result.snapshot_request
        node.grants += result.reads
        if node.grants:
            self._serve_reads(node, step)

    def _send(self, node: Node, send: Send, step: Step) -> None:
        data, kind = self._codec.encode(send.message), kind_of(send.message)
        if self.world.trace.readable:
            trace_send(self.world, node, send, data)
        self._checker.sent(node.replica, send, node.driver.epoch)
        for replica in send.to:
            assert replica != node.replica, "a protocol sends to itself"
            peer, packets = self.nodes[replica], self.inboxes[replica][node.replica, kind]
            delivery = Action("deliver", replica, node.replica, kind, len(packets))
            ballot = peer.status.ballot if peer.incarnation else ""
            packet = Packet(
                delivery, send.message, data, len(self.steps) - 1, peer.incarnation, ballot, node.driver.epoch
            )
            packets.append(packet)
            step.sent.append(packet)

    def _apply(self, node: Node, result: StepResult, step: Step) -> None:
        for install in result.installs:
            for position in range(node.state.end_of(install.object), install.position):
                node.state.add(install.object, position + 1)
        known = len(self.oracle.decisions)
        for delivery in result.deliveries:
            self.oracle.on_delivery(node.replica, delivery, node.state, node.driver.epoch)
            node.state.add(delivery.object, delivery.position)
        for answer in result.answers:
            assert self._history is not None, "a protocol without registers answers a command"
            self._history.on_answer(node.replica, answer)
        step.applied = bool(result.deliveries)
        step.decided = len(self.oracle.decisions) > known or bool(result.answers)

    def _serve_reads(self, node: Node, step: Step) -> None:
        grants, node.grants = node.grants, []
        for grant in grants:
            if not covers(node.state.frontier, grant.frontier):
                node.grants.append(grant)
            elif grant.token in node.reads:
                # With a total order, the node may answer from what it had applied when the read arrived.
                end, seen = joined(node.reads.pop(grant.token), grant.frontier), node.state.positions
                if isinstance(end, int) and self.capabilities.total_order:
                    seen = {slot for slot in seen if slot[1] <= end}
                self.oracle.on_read(node.replica, grant.token, seen)
                step.served += (grant.token,)
