"""The faults with which the search can follow any step of a replica."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import asdict

from replica.consensus.interface import ReplicaId
from replica.simulation.search.conductor import Conductor
from replica.simulation.search.execution import Packet, Step
from replica.simulation.search.feedback import Feedback
from replica.simulation.search.schedule import Action

RECENT_STEPS: Final = 40
"""A message counts as recent for this many steps, which is about two rounds."""


def is_burst(step: Step) -> bool:
    """Return True if a step sends one peer several messages of one type, such as the parts of a long one."""
    sent = step.sent
    return len(sent) > 1 and len({(packet.delivery.replica, packet.delivery.detail) for packet in sent}) < len(sent)


def _numbers_in(packet: Packet) -> set[tuple[str, int]]:
    return {field for field in asdict(packet.message).items() if type(field[1]) is int}


class RoundInterrupted(Exception):
    """An intervention has ended the round. The next one excludes ``isolated``, unless that is 0."""

    def __init__(self, isolated: ReplicaId = 0) -> None:
        super().__init__()
        self.isolated = isolated


class Interventions:
    """Each intervention takes the step that triggered it, whose writes are not durable yet."""

    def __init__(self, conductor: Conductor, feedback: Feedback) -> None:
        self._conductor = conductor
        self._execution = conductor.execution
        self._feedback = feedback
        self._draw = conductor.draw

    def applicable(self, step: Step) -> dict[Callable[[Step], None], float]:
        """Return the interventions that can follow a step, with their weights."""
        weights: dict[Callable[[Step], None], float] = {
            self.cut: 3,
            self._release: 1,
            self._request: 1,
            self._tick: 0.5,
        }
        if step.sent or step.wrote:
            weights |= {self._hold: 1.5, self._reply_with_old: 1}
        if len(self._conductor.in_flight) > 1:
            weights[self._skip] = 12 if is_burst(step) else 2
        if step.wrote:
            weights[self._stall] = 1.5
        if step.received is not None:
            weights[self._duplicate] = 1
        replica = step.action.replica
        if self._conductor.nodes[replica].snapshot_request is not None:
            weights[self._install] = 12 if step.wrote else 2
        if step.applied:
            weights[self._snapshot] = 1
        if self._conductor.leads(replica):
            weights |= {self._transfer: 0.7} if self._conductor.transfers else {}
            weights |= {self._seal: 0.4} if self._conductor.seals else {}
        if self._conductor.crashes:
            weights[self._restart] = 2
            if step.wrote:
                # An installed snapshot is already durable, so this crash separates two writes.
                weights[self._crash] = 10 if step.action.kind in {"install", "snapshot"} else 1
        return weights

    def cut(self, step: Step) -> None:
        """End the round. A leader often gets a last proposal, which then competes with those of its successor."""
        conductor, replica = self._conductor, step.action.replica
        conductor.sync(replica)
        if conductor.leads(replica) and self._draw.random() < 0.6:
            conductor.propose(replica)
        raise RoundInterrupted(replica if self._draw.random() < 0.7 else 0)

    def _install(self, step: Step) -> None:
        """Let a snapshot that was requested earlier arrive now, and then rely on what the replica has kept."""
        self._conductor.install(step.action.replica)
        if self._draw.random() < 0.3:
            self._conductor.restart(step.action.replica)
        self._depend_on(step.action.replica)

    def _snapshot(self, step: Step) -> None:
        """Truncate the log at once, and let old messages refer to what is gone."""
        replica = step.action.replica
        self._conductor.sync(replica)
        self._conductor.execute(Action("snapshot", replica))
        self._deliver_old(replica, self._draw.randrange(3), self._subject_of(step))

    def _transfer(self, step: Step) -> None:
        self.transfer_from(step.action.replica)

    def transfer_from(self, leader: ReplicaId) -> None:
        """Start a leadership transfer, and send requests to the leader before it ends. Its messages may come late."""
        conductor, draw = self._conductor, self._draw
        successor = draw.choice([replica for replica in conductor.nodes if replica != leader])
        conductor.execute(Action("yield", leader, successor))
        if successor not in conductor.group or draw.random() < 0.2:
            conductor.tick(leader, 1.01)  # the transfer times out
        elif self._execution.has_leases and draw.random() < 0.4:
            self._finish_without(leader)
        self._interleave_requests(leader)

    def _finish_without(self, leader: ReplicaId) -> None:
        """Let a transfer go on without its leader, at once or after that has renewed its lease, and then read there."""
        conductor, late = self._conductor, list(self._conductor.in_flight)
        conductor.connect(conductor.nodes)
        for _ in range(self._draw.choice((0, 4))):
            conductor.tick(leader, 0.3)
            conductor.drain()
        conductor.connect(replica for replica in conductor.nodes if replica != leader)
        conductor.in_flight.extend(packet for packet in late if packet.delivery.peer == leader)
        conductor.drain()
        for successor in filter(conductor.leads, conductor.group):
            conductor.propose(successor)
        conductor.drain()
        conductor.read(leader)
        raise RoundInterrupted(leader)

    def _seal(self, step: Step) -> None:
        self.seal_at(step.action.replica)

    def seal_at(self, proposer: ReplicaId) -> None:
        """Propose the end of the epoch, among other requests."""
        if self._draw.random() < 0.4:
            self._conductor.propose(proposer)
        self._conductor.seal(proposer)
        self._interleave_requests(proposer)

    def _interleave_requests(self, replica: ReplicaId) -> None:
        """Send a replica requests while what is in flight makes some progress, and perhaps end the round there."""
        conductor, draw = self._conductor, self._draw
        for _ in range(draw.randrange(3)):
            conductor.drain(draw.randrange(4) * (conductor.majority - 1))
            (conductor.read if draw.random() < 0.5 else conductor.propose)(replica)
        if draw.random() < 0.5:
            conductor.drain(draw.randrange(4) * (conductor.majority - 1))
            raise RoundInterrupted(replica if draw.random() < 0.6 else 0)
        conductor.drain()

    def _crash(self, step: Step) -> None:
        self._conductor.restart(step.action.replica)
        self._depend_on(step.action.replica)

    def _depend_on(self, replica: ReplicaId) -> None:
        """Often change the quorum, before the peers of a restarted replica can repair what it has forgotten."""
        peers = [peer for peer in self._conductor.group if peer != replica] or [0]
        if self._draw.random() < 0.5:
            self._conductor.drain(self._draw.randrange(3))
            raise RoundInterrupted(self._draw.choice(peers))

    def _restart(self, step: Step) -> None:
        """Restart a replica once it has replied, and test with old messages what it remembers."""
        replica = step.action.replica
        self._conductor.sync(replica)
        if self._draw.random() < 0.25:
            self._conductor.execute(Action("snapshot", replica))
        self._conductor.restart(replica)
        self._deliver_old(replica, self._draw.randrange(4), self._subject_of(step))
        self._depend_on(replica)

    def _stall(self, step: Step) -> None:
        """Stall the disk, so that a repeated or a further request meets the unsynced write."""
        conductor, replica = self._conductor, step.action.replica
        conductor.stalled.add(replica)
        if self._draw.random() < 0.6:
            (self._request if step.received is None else self._duplicate)(step)
        if len(conductor.nodes[replica].store.unsynced) > 1:
            conductor.execute(Action("sync", replica, number=1))

    def _hold(self, step: Step) -> None:
        """Hold back the type of one of its messages for the rest of the round."""
        conductor = self._conductor
        conductor.sync(step.action.replica)
        if sent := self._sent_by(step):
            conductor.held_types.add(self._draw.choice(sent).delivery.detail)

    def _sent_by(self, step: Step) -> list[Packet]:
        """Return the messages of a step, and of the sync that has just followed it."""
        last = self._execution.steps[-1]
        return step.sent if last is step else step.sent + last.sent

    def _skip(self, step: Step) -> None:
        """Let the other messages in flight overtake one."""
        in_flight = self._conductor.in_flight
        packet = self._draw.choice([each for each in step.sent[:-1] if each in in_flight] or in_flight)
        in_flight.remove(packet)
        if self._draw.random() < 0.3:
            in_flight.append(packet)

    def _duplicate(self, step: Step) -> None:
        """Deliver the message again, and usually lose the first reply, as before a retransmission."""
        conductor = self._conductor
        conductor.sync(step.action.replica)
        for packet in self._sent_by(step):
            if packet in conductor.in_flight and self._draw.random() < 0.6:
                conductor.in_flight.remove(packet)
        conductor.execute(step.action)

    def _tick(self, step: Step) -> None:
        conductor, replica = self._conductor, step.action.replica
        if step.action.peer and self._draw.random() < 0.3:
            conductor.execute(Action("reset", replica, step.action.peer))
        else:
            conductor.tick(self._draw.choice((replica, *conductor.nodes)), self._draw.choice((0.4, 1.01, 2.0)))

    def _request(self, step: Step) -> None:
        conductor, replica = self._conductor, step.action.replica
        if conductor.nodes[replica].status.accepting and (not conductor.has_reads or self._draw.random() < 0.6):
            conductor.propose(replica)
        else:
            conductor.read(replica)

    def _release(self, step: Step) -> None:
        self._deliver_old(step.action.replica, self._draw.randrange(1, 4), self._subject_of(step))

    def _subject_of(self, step: Step) -> Packet | None:
        return self._draw.choice(step.sent) if step.sent else step.received

    def _reply_with_old(self, step: Step) -> None:
        """Answer the replica's messages with the replies to its earlier ones."""
        self._conductor.sync(step.action.replica)
        self.reply_with_old(step.action.replica, self._sent_by(step))

    def reply_with_old(self, replica: ReplicaId, sent: list[Packet]) -> None:
        """Deliver old messages of the types that have answered messages like ``sent``."""
        if types := self._feedback.replies_to(sent):
            subject = self._draw.choice(sent[: self._conductor.burst_max])
            self._deliver_old(replica, self._draw.choice((1, 2, 4)), subject, types)

    def echo(self, replica: ReplicaId, sent: list[Packet]) -> None:
        """Answer a replica's messages with each peer's last replies to an earlier ballot or incarnation of it.

        Together they could form a quorum, which single old messages rarely do.
        """
        node, types = self._execution.nodes[replica], self._feedback.replies_to(sent)
        present = node.incarnation, node.status.ballot
        for (_, kind), packets in list(self._execution.inboxes[replica].items()):
            if kind in types:
                old = {(each.incarnation, each.ballot): each for each in packets if each.epoch == node.driver.epoch}
                old.pop(present, None)
                for packet in list(old.values())[-2:]:
                    self._execution.world.count("search: old messages delivered")
                    self._conductor.execute(packet.delivery)

    def _deliver_old(self, replica: ReplicaId, count: int, subject: Packet | None, types: Collection[str] = ()) -> None:
        """Deliver old messages to a replica, preferring new combinations of type, age and role.

        It also prefers those that share numbers with ``subject``, since they probably concern its term or instance.
        """
        numbers = set() if subject is None else _numbers_in(subject)
        node, steps = self._execution.nodes[replica], self._execution.steps
        packets = [
            packet
            for (_, kind), sent in self._execution.inboxes[replica].items()
            if not types or kind in types
            for packet in dict.fromkeys((sent[-1], self._draw.choice(sent[-4:]), self._draw.choice(sent)))
        ]
        combinations, weights = [], []
        for packet in packets:
            recent = len(steps) - packet.sent_in < RECENT_STEPS
            age = recent, packet.incarnation == node.incarnation, packet.ballot == node.status.ballot
            combinations.append((packet.delivery.detail, age, packet.delivered, node.status.role))
            shared = len(numbers & _numbers_in(packet))
            weights.append((3.0 if recent else 1.0) * (1 if packet.delivered else 3) * (8 if shared > 1 else 1))
        for _ in range(min(count, len(packets))):
            index = self._feedback.choose(combinations, weights)
            weights[index] = 0.0
            self._execution.world.count("search: old messages delivered")
            self.exchange(packets[index])

    def exchange(self, packet: Packet) -> None:
        """Deliver a message. Its replies may return even across the partition."""
        conductor, steps = self._conductor, self._execution.steps
        began, sender = len(steps), packet.delivery.peer
        conductor.execute(packet.delivery)
        if not {sender, packet.delivery.replica}.issubset(conductor.group) and self._draw.random() < 0.7:
            replies = [each for step in steps[began:] for each in step.sent if each.delivery.replica == sender]
            conductor.in_flight.extendleft(reversed(replies))
