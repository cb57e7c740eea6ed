"""The helpers that `test_loop` shares with other tests."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, cast
from unittest.mock import Mock

import msgspec

from replica.consensus.interface import (
    Capabilities,
    Command,
    Configuration,
    Context,
    Deliver,
    Effects,
    Event,
    GrantRead,
    Member,
    Message,
    Persist,
    Persisted,
    Proposed,
    Protocol,
    ProtocolSpec,
    Put,
    ReadRequested,
    Record,
    Send,
    Status,
    Write,
)
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.machine import StateMachine
from replica.kv.memory import MemoryStore
from replica.node.availability import Availability, Condition
from replica.node.clients.sessions import Sessions
from replica.node.config import Limits
from replica.node.mainloop.interfaces import LoopHooks
from replica.node.mainloop.loop import MainLoop
from replica.node.peers.features import FeatureGate
from replica.node.slices import Slicer
from replica.node.state import make_state
from replica.node.telemetry.lag import LagMonitor
from replica.node.telemetry.metrics import NodeMetrics
from replica.peering.learners import Learners
from replica.wire import typed as wire


class Say(Message, frozen=True, tag=1):
    word: str


class Note(Record, frozen=True, tag=1):
    number: int


class Options(msgspec.Struct, frozen=True):
    pass


class ScriptedProtocol(Protocol):
    """Decides proposals once they are durable. Tests replace its event handlers through ``on``."""

    def __init__(self, context: Context, _options: Options) -> None:
        self.seen: list[list[str]] = []
        self.tickets = 0
        assert isinstance(context.applied, int)
        self.position = context.applied
        self.waiting: dict[int, tuple[Command, ...]] = {}
        self.deferrable_words: set[str] = set()
        self.on: dict[type, Callable[[Any, Effects], None]] = {
            Proposed: self._proposed,
            Persisted: self._persisted,
            ReadRequested: self._read_requested,
        }

    patient = False

    def can_wait(self, message: Message) -> bool:
        return isinstance(message, Say) and message.word in self.deferrable_words

    def start(self, now: float) -> Effects:
        return Effects()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        self.seen.append([type(event).__name__ for event in events])
        effects = Effects()
        for event in events:
            handler = self.on.get(type(event))
            if handler is not None:
                handler(event, effects)
        return effects

    def _proposed(self, event: Proposed, effects: Effects) -> None:
        self.tickets += 1
        self.waiting[self.tickets] = event.commands
        effects.persists.append(Persist(self.tickets, (Put("notes", b"k", Note(self.tickets)),)))
        effects.sends.append(Send((2,), Say("at once")))
        effects.sends.append(Send((2,), Say("when durable"), after=self.tickets))

    def _read_requested(self, event: ReadRequested, effects: Effects) -> None:
        effects.reads.append(GrantRead(event.token, self.position))

    def _persisted(self, event: Persisted, effects: Effects) -> None:
        self.position += 1
        effects.deliveries.append(Deliver(self.position, self.waiting.pop(event.ticket)))

    def status(self) -> Status:
        return Status(
            role="leader", leader=1, ballot="", decided=self.position, delivered=self.position, accepting=True
        )


SPEC = ProtocolSpec(
    name="scripted",
    summary="",
    capabilities=Capabilities(
        total_order=True,
        transactions=True,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset({"read-index"}),
        routing="leader",
        crash_recovery=True,
        reconfiguration=False,
    ),
    messages=(Say,),
    tables={"notes": Note},
    options=Options,
    create=ScriptedProtocol,
    validate=lambda _configuration, _options: None,
)


class LoopFixture:
    """A main loop with a fake network, writer and backend, and a trace of their calls."""

    serves_follower_reads = False

    def __init__(self, mode: str = "inline", **limits: int) -> None:
        self.trace: list[str] = []
        self.failure: BaseException | None = None
        self.mode = mode
        self.in_flight = 0
        self.now = 0.0
        self.queries = 0
        """Number of read executions."""
        self.submitted: list[tuple[int, int]] = []
        self.notifications: list[Callable[[], None]] = []
        self.state = make_state(SPEC.capabilities, MemoryStore())
        self.machine = cast("StateMachine", self.state.machine)
        self.availability = Availability()
        self.availability.clear(Condition.JOINING)
        self.machine.query_steps = self._query
        self.driver = ProtocolDriver(
            lambda _name: SPEC,
            replica=1,
            manifest=SnapshotManifest(configuration=Configuration(1, (Member(1), Member(2)), "scripted")),
            stable=lambda _spec: self,  # type: ignore[arg-type,return-value]
            randomness=self,  # type: ignore[arg-type]
            incarnation=1,
            applied=0,
        )
        assert isinstance(self.driver.protocol, ScriptedProtocol)
        self.protocol = self.driver.protocol
        metrics = NodeMetrics()
        bounds = Limits(**limits)
        lag = LagMonitor(metrics, Mock())
        self.slicer = Slicer(lag, begin_slice=self.machine.history.meter.take, fail=self._fail)
        watches = Mock(count=0)
        self.sessions = Sessions(self, cluster="test", limits=bounds, batch_max=512, metrics=metrics, watches=watches)  # type: ignore[arg-type]
        self.loop = MainLoop(
            driver=self.driver,
            writer=self,
            network=self,
            state=self.state,
            watches=watches,
            learners=Learners(),
            hooks=LoopHooks(lambda _operations: self.trace.append("applied"), Mock(), Mock()),
            on_leases=Mock(),
            sessions=self.sessions,
            clock=lambda: self.now,
            limits=bounds,
            metrics=metrics,
            lag=lag,
            fail=self._fail,
            detached_base=1000,
        )

        self.loop.start()

    features = FeatureGate(1)
    access = Mock(required=False)

    def _fail(self, error: BaseException) -> None:
        self.failure = error

    # The network, the writer and the sessions' backend.

    def send(self, sends: Sequence[Send]) -> None:
        for send in sends:
            assert isinstance(send.message, Say)
            self.trace.append(f"sent {send.message.word}")

    def submit(self, group: int, writes: Sequence[Write], notify: Callable[[], None] | None = None) -> int:
        self.trace.append(f"committed {len(writes)}")
        if self.mode == "inline":
            if notify is not None:
                notify()
            return group
        self.in_flight += 1
        self.submitted.append((group, len(writes)))
        if notify is not None:
            self.notifications.append(notify)
        return 0

    def complete(self) -> None:
        """Report everything that was submitted as durable, as the writer thread would."""
        self.in_flight = 0
        group = max(group for group, _ in self.submitted)
        self.submitted.clear()
        if group:
            self.loop.durable(group)
        for notify in self.notifications:
            notify()

    def _query(self, operations):
        self.queries += 1
        return StateMachine.query_steps(self.machine, operations)

    def make_welcome(self) -> wire.ServerFrame.Welcome:
        return wire.ServerFrame.Welcome()

    def leader(self, _hint: int | None = None) -> tuple[int, str]:
        return 2, "elsewhere:1"

    def put(self, key: bytes) -> list[Any]:
        """Propose a put outside any session. Its outcome is appended to the returned list."""
        outcomes: list[Any] = []
        self.loop.propose_detached(batches.encode_operations([kv.Put(key, b"value")]), 1, outcomes.append)
        return outcomes


async def run_callbacks(count: int = 20) -> None:
    """Run ``count`` iterations of the event loop."""
    for _ in range(count):
        await asyncio.sleep(0)
