"""The Dynamo replica: coordinates its clients' reads and writes, and stores registers for its peers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from replica.consensus.abd.handover import RegisterHandover
from replica.consensus.abd.messages import (
    NEVER,
    Query,
    QueryItem,
    QueryReply,
    QueryResult,
    Stamp,
    Store,
    StoreAck,
    StoreItem,
)
from replica.consensus.abd.operations import Operation, OperationTable, Phase
from replica.consensus.abd.registers import RegisterStore
from replica.consensus.handover import TIMER as HANDOVER_TIMER
from replica.consensus.handover import StateHandover
from replica.consensus.interface import (
    Admitted,
    Answer,
    Command,
    Context,
    Effects,
    Event,
    Message,
    Persisted,
    Proposed,
    Protocol,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
    RejectRequest,
    ReplicaId,
    Status,
    TimerFired,
)
from replica.consensus.planting import plant
from replica.consensus.step import StepState

from .anti_entropy import AntiEntropy
from .hinted_handoff import HintedHandoff
from .messages import DATA_MESSAGES, RangeDigest, RangeMatch, RangeMismatch, RecordRequest
from .options import SILENCE_INTERVALS, DynamoOptions
from .quorums import HandoverQuorums
from .ring import Ring

TICK: Final = "tick"
RETRANSMIT_MAX: Final = 512
"""Operations retransmitted at once."""


class Dynamo(Protocol):
    """One Dynamo replica. The package docstring describes the protocol."""

    def __init__(self, context: Context, options: DynamoOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` is for tests only (see `planted`)."""
        if context.registers is None:
            raise ValueError("Dynamo needs context.registers to interpret records, but the driver provided none")
        self._registers = context.registers
        self._options = options
        self._state = state = StepState(context)
        self._counters: Counter[str] = Counter()
        self._storage = RegisterStore(state, options.chunk_bytes_max, self._on_result, self._on_stored)
        self._operations = OperationTable(state, options.queue_max, options.queue_bytes_max)
        silence_s = SILENCE_INTERVALS * options.repeat_s
        self._ring = Ring(state, context.configuration.replicas, options.n, silence_s)
        self._hints = HintedHandoff(
            state, self._storage, self._ring, options, counters=self._counters, number=self._operations.next_request
        )
        self._anti_entropy = AntiEntropy(
            state, self._storage, self._ring, self._hints, options, counters=self._counters
        )
        self._copier = RegisterHandover(
            state,
            self._storage,
            context.configuration,
            lambda each: HandoverQuorums(each, self._ring.is_gone, lambda: self._handover.overdue),
            drain=lambda: self._operations.end(options.repeat_s, self._operations.forget),
            repeat_s=options.repeat_s,
        )
        self._handover: StateHandover = self._copier.handover
        self._voting = False
        """True while this replica is admitted, has the earlier epochs' state and is not frozen."""
        self._asked: dict[tuple[ReplicaId, ...], tuple[list[QueryItem], list[StoreItem]]] = {}
        """The queries and stores that this step sends, by recipients."""
        plant(self, bugs, __package__, "replica.consensus.abd", "replica.consensus.handover")

    # ---------------------------------------------------------------------------------------------------------- driver

    def start(self, now: float) -> Effects:
        """Start with no operations in flight. Records are read on demand."""
        state = self._state
        state.begin(now)
        self._ring.begin()
        if state.others:
            state.timer(TICK, now + self._options.repeat_s)
        self._handover.start()
        return self._finish()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        state = self._state
        state.begin(now)
        for event in events:
            match event:
                case Received(sender, message):
                    self._ring.heard(sender)
                    self._on_message(sender, message)
                case Proposed(commands):
                    for command in commands:
                        self._propose(command)
                case Persisted(ticket):
                    self._storage.persisted(ticket)
                case TimerFired(name) if name == HANDOVER_TIMER:
                    self._handover.on_timer()
                case TimerFired():
                    self._tick()
                case Admitted():
                    state.voting = True
                    self._voting = self._handover.serves
                case Reconfigure():
                    self._handover.on_reconfigure(event)
                case ReadRequested(token):
                    state.effects.refused_reads.append(RejectRequest(token, Reason.UNSUPPORTED))
                case _:
                    pass
        return self._finish()

    def _on_message(self, sender: ReplicaId, message: Message) -> None:
        match message:
            case _ if type(message) not in DATA_MESSAGES:
                self._copier.on_message(sender, message)
            case _ if not self._voting:
                pass
            case Query(queries):
                self._storage.on_query(sender, queries)
            case QueryReply(found):
                for each in found:
                    self._on_result(sender, each)
            case Store(stores):
                self._storage.on_store(sender, stores)
            case StoreAck(requests):
                for request in requests:
                    self._on_stored(sender, request)
            case RangeDigest() | RangeMatch() | RangeMismatch() | RecordRequest():
                self._anti_entropy.on_message(sender, message)

    def _finish(self) -> Effects:
        """Emit the step's writes and messages."""
        state, storage, copier = self._state, self._storage, self._copier
        if storage.fresh and copier.written:
            copier.track_writes()
        storage.write()
        self._anti_entropy.advance()
        for peers, (asked, sent) in self._asked.items():
            # Replicate only durable records, so that a restarted home knows every stamp that it issued.
            storage.send_requests(peers, asked, sent, state.written)
        self._asked = {}
        if copier.asked:
            copier.answer_requests()
        if self._handover.active:
            self._handover.settle()
        self._voting = state.voting and self._handover.serves
        storage.send_replies()
        return state.finish()

    def _tick(self) -> None:
        state = self._state
        state.timer(TICK, state.now + self._options.repeat_s)
        if not self._voting:
            return
        self._retransmit()
        for peer, item in self._hints.due():
            self._ask((peer,), item)
        self._anti_entropy.tick()

    def _ask(self, peers: tuple[ReplicaId, ...], item: QueryItem | StoreItem) -> None:
        if peers:
            queries, stores = self._asked.setdefault(peers, ([], []))
            if isinstance(item, QueryItem):
                queries.append(item)
            else:
                stores.append(item)

    # ------------------------------------------------------------------------------------------------------ operations

    def _propose(self, command: Command) -> None:
        closed = ""
        if not self._voting or self._operations.ending:
            # A previous disk may have created stamps under this id, so create none until the peers admit this one.
            closed = Reason.SEALED if self._handover.closing else Reason.NOT_LEADER
        operation = self._operations.take(command, closed)
        if operation is None:
            return
        at_home = self._ring.is_home(operation.key)
        if at_home and not operation.needs_record:
            self._write(operation)
            return
        query = operation.query_item()
        self._ask(self._ring.nearest(operation.key, self._options.r - at_home), query)
        if at_home:
            ticket, own = self._storage.find(query)
            self._storage.count_own(ticket, own, operation.request)

    def _on_result(self, sender: ReplicaId, found: QueryResult) -> None:
        """Handle one replica's reply to a query."""
        operation = self._operations.in_flight.get(found.request)
        if operation is None or operation.phase is not Phase.QUERY:
            return
        if found.stamp == NEVER and sender not in self._ring.of(operation.key):
            return  # an empty reply from a non-home says nothing about the homes
        operation.found[sender] = found.stamp
        if found.stamp > operation.stamp:
            operation.stamp, operation.record = found.stamp, found.record
        if len(operation.found) < self._options.r:
            return
        if operation.needs_record:
            self._repair(operation)
        if operation.reads:
            self._counters["reads"] += 1
            operation.results = self._registers.read(operation.record, operation.command)
            self._answer(operation)
        else:
            self._write(operation)

    def _repair(self, operation: Operation) -> None:
        """Read repair: send the winning record to the replicas that returned an older one."""
        if operation.record is None:
            return
        item = StoreItem(0, operation.key, operation.stamp, operation.record)
        for replica, stamp in operation.found.items():
            if stamp < operation.stamp:
                self._counters["read_repairs"] += 1
                if replica == self._state.replica:
                    self._storage.hold(item)
                else:
                    self._ask((replica,), item)

    def _write(self, operation: Operation) -> None:
        record, operation.results = self._registers.transition(operation.record, operation.command)
        if not record:
            self._answer(operation)  # nothing to write, such as a delete of a missing key
            return
        self._counters["writes"] += 1
        operation.stamp, operation.record = self._mint(operation), record
        operation.phase, operation.asked = Phase.STORE, self._state.now
        item = operation.store_item()
        own, homes = self._state.replica, self._ring.of(operation.key)
        self._ask(tuple(each for each in homes if each != own), item)
        if own in homes:
            self._storage.count_own(self._storage.hold(item), None, operation.request)

    def _mint(self, operation: Operation) -> Stamp:
        """Return a unique stamp above every stamp that this replica knows for the key."""
        counter = max(operation.stamp.counter, self._storage.stamp_of(operation.key).counter) + 1
        return Stamp(counter, self._state.replica, operation.request)

    def _on_stored(self, sender: ReplicaId, request: int) -> None:
        """Handle a replica's acknowledgement that it has the record, or a later one, on disk."""
        operation = self._operations.in_flight.get(request)
        if operation is None or operation.phase is not Phase.STORE:
            self._hints.stored(sender, request)
            return
        operation.stored.add(sender)
        own, homes = self._state.replica, self._ring.of(operation.key)
        if len(operation.stored) < self._options.w or (own in homes and own not in operation.stored):
            return
        self._answer(operation)
        missing = [each for each in homes if each not in operation.stored]
        if missing and own in operation.stored:
            self._hints.add(operation.key, operation.stamp, missing, request)

    def _answer(self, operation: Operation) -> None:
        self._operations.forget(operation)
        self._state.effects.answers.append(Answer(operation.command, operation.results))

    def _retransmit(self) -> None:
        """Retransmit overdue requests to all replicas. Non-homes store a record for its homes (sloppy quorum)."""
        state = self._state
        for operation in self._operations.overdue(self._options.repeat_s, RETRANSMIT_MAX):
            self._counters["repeats"] += 1
            if operation.phase is Phase.QUERY:
                missing = tuple(each for each in state.others if each not in operation.found)
                self._ask(missing, operation.query_item())
                continue
            item = operation.store_item()
            self._ask(tuple(each for each in state.others if each not in operation.stored), item)
            if state.replica not in operation.stored and not self._ring.is_home(operation.key):
                self._counters["kept_for_others"] += 1
                self._storage.count_own(self._storage.hold(item), None, operation.request)

    def status(self) -> Status:
        """Return this replica's status. All replicas have the same role."""
        return Status(
            role="replica" if self._voting else "learner",
            leader=None,
            ballot="",
            decided={},
            delivered={},
            accepting=self._voting and not self._operations.ending,
            in_flight=len(self._operations.in_flight),
            counters=dict(self._counters),
        )

    def check(self) -> None:
        """Assert the invariants that hold between steps."""
        self._storage.check()
        self._operations.check()
        self._hints.check()
