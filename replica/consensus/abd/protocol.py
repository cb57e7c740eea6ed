"""The ABD replica: coordinates its clients' reads and writes, and stores registers for its peers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from replica.consensus.handover import TIMER as HANDOVER_TIMER
from replica.consensus.handover.messages import MESSAGES as HANDOVER_MESSAGES
from replica.consensus.handover.messages import TABLES as HANDOVER_TABLES
from replica.consensus.interface import (
    Admitted,
    Answer,
    Capabilities,
    Command,
    Context,
    Effects,
    Event,
    Message,
    Persisted,
    Proposed,
    Protocol,
    ProtocolSpec,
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
from replica.consensus.quorums import Quorums
from replica.consensus.simulation_spec import SimulationSpec
from replica.consensus.step import StepState

from .handover import RegisterHandover
from .messages import (
    REGISTER_CODEC,
    TABLE,
    Fetch,
    FetchReply,
    ListStamps,
    Query,
    QueryItem,
    QueryReply,
    QueryResult,
    Register,
    Stamp,
    StampList,
    Store,
    StoreAck,
    StoreItem,
)
from .operations import Operation, OperationTable, Phase
from .options import AbdOptions, parse_quorums, quorums_of, refit_options, validate
from .registers import RegisterStore

REPEAT: Final = "repeat"
"""The retransmission timer."""

QUIET_S: Final = 1.0
"""A peer that has sent no request for this long is assumed to have no clients."""

# Looking up an enum member costs as much as a call.
_QUERY: Final = Phase.QUERY
_STORE: Final = Phase.STORE


class Abd(Protocol):
    """One ABD replica. The package docstring describes the protocol."""

    def __init__(
        self,
        context: Context,
        options: AbdOptions,
        *,
        quorums: Quorums | None = None,
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """``bugs`` is for tests only (see `planted`)."""
        if context.registers is None:
            raise ValueError("ABD needs context.registers to interpret records, but the driver provided none")
        self._state = state = StepState(context)
        self._registers = context.registers
        self._options = options
        self._quorums = quorums or quorums_of(context.configuration, options)
        self._sizes = (self._quorums.phase1_size, self._quorums.phase2_size)
        self._queried: Collection[ReplicaId] = self._state.others
        """The replicas whose replies completed the last query."""
        self._holders: Collection[ReplicaId] = ()
        """The replicas whose replies completed the last store."""
        self._asked_at = dict.fromkeys(self._state.others, -inf)
        self._operations = OperationTable(state, options.queue_max, options.queue_bytes_max)
        self._counters_in_use: dict[bytes, tuple[int, int]] = {}
        """For each key being written from here: the highest counter used, and the number of writes in flight.

        The entry stays until the last write is done, including those still querying: their replies may predate the
        store of another write's stamp.
        """
        self._storage = RegisterStore(state, options.chunk_bytes_max, self._on_result, self._on_stored)
        self._queries: list[QueryItem] = []
        self._stores: list[StoreItem] = []
        self._armed = False
        self._counters: Counter[str] = Counter()
        self._copier = RegisterHandover(
            state,
            self._storage,
            context.configuration,
            lambda configuration: quorums or parse_quorums(configuration),
            drain=self.end,
            repeat_s=options.repeat_s,
        )
        self._handover = self._copier.handover
        self._voting = False
        """True while this replica is admitted, has the earlier epochs' state and is not frozen."""
        plant(self, bugs, __package__, "replica.consensus.handover")

    # ---------------------------------------------------------------------------------------------------------- driver

    def start(self, now: float) -> Effects:
        """Start with no operations in flight. Records are read on demand."""
        self._state.begin(now)
        self._handover.start()
        return self._finish(self._state.effects)

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """Handle events and return their effects, batched."""
        self._state.begin(now)
        effects, in_flight = self._state.effects, self._operations.in_flight
        for event in events:
            match event:
                case Received(sender, Query(queries)):
                    self._asked_at[sender] = now
                    if self._voting:
                        self._storage.on_query(sender, queries)
                case Received(sender, QueryReply(found)):
                    for each in found:
                        if each.request in in_flight:
                            self._on_result(sender, each)
                case Received(sender, Store(stores)):
                    self._asked_at[sender] = now
                    if self._voting:
                        self._storage.on_store(sender, stores)
                case Received(sender, StoreAck(requests)):
                    for request in filter(in_flight.__contains__, requests):
                        self._on_stored(sender, request)
                case Proposed(commands):
                    for command in commands:
                        self._propose(command)
                case Persisted(ticket):
                    self._storage.persisted(ticket)
                case TimerFired(name) if name == HANDOVER_TIMER:
                    self._handover.on_timer()
                case TimerFired():
                    self._armed = False
                    self._retransmit()
                case Received(sender, message):
                    self._copier.on_message(sender, message)
                case Admitted():
                    self._state.voting = True
                    self._voting = self._handover.serves
                case Reconfigure():
                    self._handover.on_reconfigure(event)
                case ReadRequested(token):
                    effects.refused_reads.append(RejectRequest(token, Reason.UNSUPPORTED))
                case _:
                    pass
        return self._finish(effects)

    def status(self) -> Status:
        """Return this replica's status. All replicas have the same role."""
        return Status(
            role="replica",
            leader=None,
            ballot="",
            decided={},
            delivered={},
            accepting=self._voting and not self._operations.ending,
            in_flight=len(self._operations.in_flight),
            counters=dict(self._counters),
        )

    @property
    def spare(self) -> Collection[ReplicaId]:
        """The peers outside the last quorums, except those with clients, which wait for replies."""
        if self._handover.active:
            return ()
        since, queried, holders = self._state.now - QUIET_S, self._queried, self._holders
        return [peer for peer, at in self._asked_at.items() if at < since and not (peer in queried or peer in holders)]

    def can_wait(self, message: Message) -> bool:
        """Return True for replies that arrive when no operation is in flight."""
        return not self._operations.in_flight and isinstance(message, QueryReply | StoreAck)

    def check(self) -> None:
        """Assert the invariants that hold between steps."""
        self._storage.check()
        assert not self._queries
        assert not self._stores
        self._operations.check()
        writing = Counter(each.key for each in self._operations.in_flight.values() if not each.reads)
        assert writing == {key: count for key, (_, count) in self._counters_in_use.items()}

    # ------------------------------------------------------------------------------------------------------ operations

    def _propose(self, command: Command) -> None:
        closed = ""
        if not self._voting or self._operations.ending:
            # A previous disk may have created stamps under this id, so create none until the peers admit this one.
            closed = Reason.SEALED if self._handover.closing else Reason.NOT_LEADER
        operation = self._operations.take(command, closed)
        if operation is None:
            return
        if not operation.reads:
            used, count = self._counters_in_use.get(operation.key, (0, 0))
            self._counters_in_use[operation.key] = (used, count + 1)
        query = operation.query_item()
        self._queries.append(query)
        ticket, own = self._storage.find(query)
        self._storage.count_own(ticket, own, operation.request)

    def _on_result(self, sender: ReplicaId, found: QueryResult) -> None:
        """Handle one replica's reply to a query."""
        operation = self._operations.in_flight.get(found.request)
        if operation is None or operation.phase is not _QUERY:
            return
        operation.found[sender] = found.stamp
        if found.stamp > operation.stamp:
            operation.stamp, operation.record = found.stamp, found.record
        if len(operation.found) < self._sizes[0] or not self._quorums.phase1(operation.found.keys()):
            return
        self._queried = operation.found
        if operation.reads:
            operation.results = self._registers.read(operation.record, operation.command)
        else:
            # If the old record does not affect the result, no replica has sent it.
            record, operation.results = self._registers.transition(operation.record, operation.command)
            if record:
                self._counters["writes"] += 1
                operation.record, operation.stamp = record, self._mint(operation.key, operation.stamp)
                self._store(operation)
                return
            # Nothing to write, such as a delete of a missing key: finish as a read.
        if not self._needs_write_back(operation):
            self._counters["reads_in_one_round"] += 1
            self._answer(operation)
            return
        self._counters["write_backs"] += 1
        self._store(operation)

    def _needs_write_back(self, operation: Operation) -> bool:
        """Return False if the key was never written, or if every later query will find the record that was read."""
        holders = {replica for replica, stamp in operation.found.items() if stamp == operation.stamp}
        return operation.record is not None and not self._quorums.phase2(holders)

    def _mint(self, key: bytes, highest: Stamp) -> Stamp:
        """Return a stamp above ``highest`` that no other write of the key has used or will use."""
        used, count = self._counters_in_use[key]
        counter = max(highest.counter, used) + 1
        self._counters_in_use[key] = (counter, count)
        return Stamp(counter, self._state.replica, self._state.incarnation)

    def _store(self, operation: Operation) -> None:
        operation.phase = _STORE
        operation.asked = self._state.now
        item = operation.store_item()
        self._stores.append(item)
        self._storage.count_own(self._storage.hold(item), None, operation.request)

    def _on_stored(self, sender: ReplicaId, request: int) -> None:
        operation = self._operations.in_flight.get(request)
        if operation is None or operation.phase is not _STORE:
            return
        operation.stored.add(sender)
        if len(operation.stored) >= self._sizes[1] and self._quorums.phase2(operation.stored):
            self._holders = operation.stored
            self._answer(operation)

    def _answer(self, operation: Operation) -> None:
        self._forget(operation)
        self._state.effects.answers.append(Answer(operation.command, operation.results))

    def _forget(self, operation: Operation) -> None:
        self._operations.forget(operation)
        if not operation.reads:
            used, count = self._counters_in_use[operation.key]
            if count > 1:
                self._counters_in_use[operation.key] = (used, count - 1)
            else:
                del self._counters_in_use[operation.key]

    def end(self) -> bool:
        """Stop accepting operations because the epoch ends. Return True once none is in flight."""
        return self._operations.end(self._options.repeat_s, self._forget)

    def _retransmit(self) -> None:
        """Retransmit overdue requests to the replicas that have not replied."""
        queries: dict[ReplicaId, list[QueryItem]] = {}
        stores: dict[ReplicaId, list[StoreItem]] = {}
        for operation in self._operations.overdue(self._options.repeat_s, self._options.repeat_max):
            self._counters["repeats"] += 1
            for peer in self._state.others:
                if operation.phase is _QUERY and peer not in operation.found:
                    queries.setdefault(peer, []).append(operation.query_item())
                elif operation.phase is _STORE and peer not in operation.stored:
                    stores.setdefault(peer, []).append(operation.store_item())
        for peer in self._state.others:
            self._storage.send_requests((peer,), queries.get(peer, []), stores.get(peer, []))

    # --------------------------------------------------------------------------------------------------------- handover

    def stamp_of(self, key: bytes) -> Stamp:
        """Return the stamp stored under a key."""
        return self._storage.stamp_of(key)

    def take(self, key: bytes, stamp: Stamp, record: bytes) -> None:
        """Store a record copied from a member of the previous epoch, unless a later one is stored."""
        self._storage.hold(StoreItem(0, key, stamp, record))

    def _finish(self, effects: Effects) -> Effects:
        """Emit the step's writes and messages."""
        state, storage = self._state, self._storage
        if storage.fresh:
            self._copier.track_writes()
            storage.write()
        if self._copier.asked:
            self._copier.answer_requests()
        if self._handover.active:
            self._handover.settle()
        self._voting = state.voting and self._handover.serves
        if self._state.others:
            storage.send_requests(self._state.others, self._queries, self._stores)
        self._queries, self._stores = [], []
        storage.send_replies()
        if self._operations.in_flight and not self._armed and self._state.others:
            self._armed = True
            effects.timers[REPEAT] = self._state.now + self._options.repeat_s
        return state.finish()


PROTOCOL: Final = ProtocolSpec(
    name="abd",
    summary="ABD: one atomic register per key, read and written at majorities, without consensus.",
    capabilities=Capabilities(
        total_order=False,
        transactions=False,
        compare_and_set=False,
        exactly_once=False,
        reads=frozenset({"quorum"}),
        routing="nearest",
        crash_recovery=True,
        reconfiguration=True,
        footprints=True,
        registers=True,
    ),
    messages=(Query, QueryReply, Store, StoreAck, ListStamps, StampList, Fetch, FetchReply, *HANDOVER_MESSAGES),
    tables={TABLE: Register, **HANDOVER_TABLES},
    options=AbdOptions,
    create=Abd,
    validate=validate,
    quorums=quorums_of,
    refit=refit_options,
    inherits=True,
    register_codec=REGISTER_CODEC,
    registers=(TABLE, lambda register: (register.stamp, register.record)),
    simulation=SimulationSpec(
        invariants="abd",
        slow_links=True,
        counters=("reads_in_one_round", "write_backs", "writes", "repeats"),
    ),
)
