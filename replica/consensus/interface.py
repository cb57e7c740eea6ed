"""The plug-in contract for consensus protocols: events in, effects out, and declared capabilities.

A protocol is a pure state machine. The *protocol driver* (in the node, the simulator or a test) calls `Protocol.step`
with the current time and the pending events, and executes the returned `Effects`. A protocol never blocks, reads a
clock, sends or touches a disk. Its only synchronous access to storage is `Stable`, a reader over its own writes.

**What the driver guarantees.** In each iteration it does the following:

1. Drain the inbox, sample `now` *after* that, and call `step(now, events)`.
2. Send every message whose `after` is `NO_TICKET` at once, so that leader and followers sync in parallel, and submit
   the step's writes as one atomic group. A *ticket* is the number that identifies a set of writes.
3. When the group is durable, release the messages that waited for its tickets and report `Persisted(ticket)` for each.
   Tickets complete in issue order and each is atomic. A crash preserves a prefix of them that includes all reported
   ones. If no reply depends on the report (`Protocol.patient`), it may be deferred to the next step.
4. Apply `installs`, then `deliveries` in the given order, and return `answers`. Serve reads once the state has reached
   the granted *frontier* (applied position).

**What a protocol must guarantee.**

- Nothing that a peer may rely on is sent before it is durable. The same holds for the replica's own vote: nothing that
  follows from it is sent or delivered before its ticket is reported.
- A write completion is matched by content (ballot and slot, or the equivalent), never by position alone: a later write
  to the same position may have superseded it while it was in flight.
- The network may lose, duplicate and reorder messages; a reconnect can do all three. Protocols retransmit. The driver
  drops a large message while an identical one is on its way; `Context.links` says when to hold back any other.
- Every identifier that a replica generates is durably reserved, or includes its `incarnation` (start count), before it
  is sent.
- Safety never depends on `now`. Declared leases are the only exception, and they rely on `now` alone, not on timers.
- No set iteration order, or other order that differs between executions, may affect the effects.

**Ordering models.** `Capabilities` declares one of three, and the driver builds the matching state machine.

*Total order* (`total_order`). Positions are 1, 2, 3 … without gaps, applied to one state machine with global revisions.

*Per-object order.* `Deliver.object` names the log that a position belongs to. What an object stands for is up to the
protocol: a key with its own log (WPaxos), or the instances led by one replica (EPaxos).

- Positions count from 1 in each object. Keys have their own revisions, and there is no global one.
- Different objects need no common order, but interfering commands are delivered in the same order on every replica.
  Within an object, positions may be delivered out of order if the protocol's dependencies allow it.
- The state remembers what it applied above its frontier and the driver skips duplicates, so a restarted protocol may
  redeliver anything above `Context.applied`.
- The deliveries of one step are applied atomically: no commit or snapshot falls between them.
- A power failure loses what was applied since the last snapshot, so a protocol discards delivered commands only up to
  what `SnapshotTaken` or `SnapshotInstalled` has covered.
- A peer's snapshot is installed only if it covers the local snapshot. It replaces the whole state, which may roll back
  objects in which this replica was ahead. Everything delivered above the frontier of `SnapshotInstalled` must then be
  redelivered, in dependency order.
- Two replicas that each lack what the other has discarded cannot recover that way. So either discard nothing that a
  peer lacks or, if objects are keys, transfer single objects (`Objects.export`, `Install`).

*Registers* (`registers`). There is no order and no log; the record under a key *is* the vote. The protocol keeps the
records in its own table, computes with the injected pure functions of `Registers`, and answers commands itself
(`Answer`). Its frontier is an empty map. Reads are commands with a `read_only` footprint, evaluated with
`Registers.read`. The protocol never receives `ReadRequested`, and there are no snapshots.

**Footprints.** If a protocol without a total order declares `footprints`, the driver splits a client's batch into
single-key commands, so that keys do not interfere merely because they were sent together (but see `shared_puts_max`). A
transaction is a command of its own, and is rejected unless `transactions` is declared. `object_of` names the object of
a key. The replica that a client connects to assigns its session, and the deduplication state for exactly-once execution
is kept with the keys that a command may write (`Footprint.writes`). Commands that share such a key must be ordered,
even if they are duplicates of each other.

With a total order, batches are not split: a command or a read request carries the union over its operations. Sessions,
leases, compaction, read barriers and batches with more than 256 KiB of keys touch all keys.

**Reconfiguration.** A `Configuration` fixes the members, the protocol and its options for one *epoch*. To change any of
them the driver sends `Reconfigure`. The protocol decides a *seal*, the epoch's final entry, delivers nothing from the
seal's position on, and reports it in `Effects.sealed`. The driver takes a snapshot at the sealed frontier, makes it
durable together with the next configuration, and starts a new protocol instance whose first position follows that
frontier. The driver also answers messages of other epochs; they never reach a protocol.

With `ProtocolSpec.inherits`, the records are self-contained and carry over into the next epoch. The seal's frontier is
then the position of the local state, which may differ between replicas, and none of the log is discarded. A replica
that learns of a later epoch adopts only its configuration and keeps its data. The protocol is responsible for what the
new members hold collectively.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from hashlib import sha256
from typing import Any, Final, TypeAlias
from typing import Protocol as TypingProtocol

import msgspec

from .links import LinkHealth, unmeasured_links
from .notices import ElectionNotice
from .simulation_spec import SimulationSpec

ReplicaId: TypeAlias = int
"""A replica's id, 1 or greater. Never reused, even after the replica is removed."""

Ticket: TypeAlias = int
"""Identifies an atomic group of durable writes. Each protocol instance counts from 1, without gaps."""

NO_TICKET: Final[Ticket] = 0
"""The ticket of a message that waits for no write."""

Frontier: TypeAlias = int | dict[str, int]
"""How far a state has been applied. For a total order, the last position (0 for none). Otherwise a map from object to
the end of its contiguous applied prefix; a missing object is at 0.
"""

Options: TypeAlias = dict[str, int | float | str | bool]
"""Protocol options as stored in a configuration: scalars by name."""

FOLLOWER_READS_LEVEL: Final = 3
"""The feature level from which `Capabilities.follower_reads` applies."""


# --------------------------------------------------------------------------------------------------------- commands


class Footprint(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The keys that a command reads and writes, for conflict detection.

    `ranges` (read) and `written_ranges` are half-open key intervals `[first, last)`; an empty `last` means unbounded.
    Two commands interfere if one writes a key that the other reads or writes.
    """

    reads: tuple[bytes, ...] = ()
    writes: tuple[bytes, ...] = ()
    ranges: tuple[tuple[bytes, bytes], ...] = ()
    read_only: bool = False
    written_ranges: tuple[tuple[bytes, bytes], ...] = ()


class Command(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An opaque payload of `count` operations of one session, numbered consecutively from `sequence`.

    The driver builds commands. If the protocol declares `footprints`, `footprint` is the union over the operations.
    `session` 0 marks a command outside any session.
    """

    payload: bytes
    session: int = 0
    sequence: int = 0
    count: int = 1
    footprint: Footprint | None = None


# ---------------------------------------------------------------------------------------------------- configuration


class Member(msgspec.Struct, frozen=True, array_like=True):
    """A replica's entry in the configuration. Protocols use only `replica`, `region` and `zone`."""

    replica: ReplicaId
    peer_address: str = ""
    client_address: str = ""
    region: str = ""
    zone: str = ""


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """The members, the protocol and its options during one epoch."""

    epoch: int
    members: tuple[Member, ...]
    protocol: str
    options: Options = {}
    retired: tuple[ReplicaId, ...] = ()
    """The ids of former members. Part of the configuration, so that replicas that join later know them too."""
    first_leaders: tuple[ReplicaId, ...] = ()
    """After a protocol switch, the members that were up, in order of preference. A protocol may let the first campaign
    at the start of the epoch, instead of waiting for an election timeout. This is a hint, and never affects safety.
    """
    first_candidates: tuple[ReplicaId, ...] = ()
    """The same hint after a membership change, from feature level 7. It is a field of its own because `first_leaders`
    also records that the protocol was switched.
    """

    @property
    def campaign_order(self) -> tuple[ReplicaId, ...]:
        """`first_leaders` or `first_candidates`, whichever the epoch has."""
        return self.first_leaders or self.first_candidates

    @property
    def replicas(self) -> tuple[ReplicaId, ...]:
        """The members' ids, ascending."""
        return tuple(sorted(member.replica for member in self.members))

    def member(self, replica: ReplicaId) -> Member | None:
        """Return the member with that id, or None."""
        for member in self.members:
            if member.replica == replica:
                return member
        return None


class ConfigurationError(ValueError):
    """An invalid configuration or option. The message names the field and the accepted values."""


# -------------------------------------------------------------------------------------------------- messages, records


class Message(msgspec.Struct, frozen=True, array_like=True):
    """Base class of messages between replicas. Subclasses declare `tag=<small int>`, unique in their protocol.

    Fields are only ever appended, with defaults, so that a cluster can be upgraded replica by replica.
    """


class Record(msgspec.Struct, frozen=True, array_like=True):
    """Base class of durable records. Tags and added fields follow the same rules as for `Message`."""


class Put(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Write `record` under `key` (1 to 511 bytes, see `bounded_key`) in `table`, replacing any previous record."""

    table: str
    key: bytes
    record: Record


class Discard(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Remove the keys of ``table`` in the half-open interval ``[first, last)``."""

    table: str
    first: bytes
    last: bytes


Write: TypeAlias = Put | Discard


class CorruptRecord(Exception):
    """A durable record is unreadable. It is *unknown*, never *absent*: the replica must stop voting."""

    def __init__(self, table: str, key: bytes, reason: str) -> None:
        super().__init__(f"record {key.hex()} of table {table!r} cannot be read: {reason}")
        self.table = table
        self.key = key
        self.reason = reason


class Stable(TypingProtocol):
    """Read access to the protocol's own writes, whether durable yet or not (read-your-writes)."""

    def get(self, table: str, key: bytes) -> Record | None:
        """Return the record, or None if there is none. Raises `CorruptRecord`."""

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        """Yield the records in `[first, last)` in key order. Raises `CorruptRecord` on reaching an unreadable one."""


class Randomness(TypingProtocol):
    """The seeded source of randomness that a driver injects (`random.Random` satisfies it)."""

    def random(self) -> float: ...

    def uniform(self, a: float, b: float, /) -> float: ...

    def randrange(self, start: int, stop: int, /) -> int: ...


class Registers(TypingProtocol):
    """The key-value semantics of a register protocol's records, as pure functions.

    A record is opaque to the protocol; None stands for one that was never written. A command touches one key.
    """

    def transition(self, record: bytes | None, command: Command) -> tuple[bytes, bytes]:
        """Return the record after `command`, and the encoded results of its operations.

        The record is empty if nothing needs to be written. Unless `compare_and_set` is declared, a write-only command
        ignores `record`, so the caller may pass None.
        """

    def read(self, record: bytes | None, command: Command) -> bytes:
        """Return the encoded results of a read-only command."""


class Objects(TypingProtocol):
    """Read access to the applied state by object, for protocols that move objects between replicas.

    It reflects the deliveries of earlier steps, not those of the current one.
    """

    def export(self, name: str) -> tuple[int, bytes]:
        """Return the object's position and image (values, versions, sessions), or `(0, b"")` if it has none."""


PLAIN_KEY_BYTES_MAX: Final = 250
"""Keys up to this length appear unhashed in a protocol's records and messages."""


def bounded_key(key: bytes) -> bytes:
    """Return what identifies ``key`` in records and messages: at most 251 bytes, and not in the order of the keys.

    A longer key is replaced by its SHA-256, padded to a length that no plain key has. A record's key must fit LMDB's
    511 bytes, and a message that holds a bounded number of keys stays within a frame.
    """
    if len(key) <= PLAIN_KEY_BYTES_MAX:
        return key
    return sha256(key).hexdigest().encode().ljust(PLAIN_KEY_BYTES_MAX + 1, b"#")


def object_of(key: bytes) -> str:
    """Return the name of the object that represents `key`."""
    return (key if len(key) <= PLAIN_KEY_BYTES_MAX else bounded_key(key)).decode("latin-1")


def key_of(name: str) -> bytes:
    """Return the `bounded_key` of an object. Raises `UnicodeEncodeError` for a name not made by `object_of`."""
    return name.encode("latin-1")


# ----------------------------------------------------------------------------------------------------------- events


class Received(msgspec.Struct, frozen=True):
    """A message of the current epoch from member `sender`. It may be duplicated, late or out of order."""

    sender: ReplicaId
    message: Message


class Proposed(msgspec.Struct, frozen=True):
    """Client commands to be decided."""

    commands: tuple[Command, ...]


class ReadRequested(msgspec.Struct, frozen=True):
    """A linearizable read, to be granted at a frontier that covers everything acknowledged before this event.

    If the protocol declares `footprints` and has no total order, the frontier need only cover `footprint`. With a total
    order, clients use the revision of a read as a snapshot of other keys too.
    """

    token: int
    footprint: Footprint | None = None
    by_lease: bool = False
    """The client accepts a lease read, which depends on bounded clock drift."""


class TimerFired(msgspec.Struct, frozen=True):
    """The named timer has expired. A timer that was reset never fires for its old deadline."""

    name: str


class Persisted(msgspec.Struct, frozen=True):
    """The writes under ``ticket``, and so all under earlier tickets, are durable."""

    ticket: Ticket


class SnapshotTaken(msgspec.Struct, frozen=True):
    """A durable snapshot of the local state covers `frontier`, so the log up to there may be discarded."""

    frontier: Frontier


class SnapshotInstalled(msgspec.Struct, frozen=True):
    """A peer's snapshot of the same epoch has durably replaced the local state, which is now at `frontier`.

    The protocol must keep its promises, and its votes above `frontier`. `mark` is the peer's `Protocol.snapshot_mark`.
    """

    frontier: Frontier
    mark: bytes = b""


class SnapshotUnavailable(msgspec.Struct, frozen=True):
    """The snapshot requested from `peer` could not be fetched. The protocol may request another."""

    peer: ReplicaId


class PeerReset(msgspec.Struct, frozen=True):
    """The connection with `peer` was re-established, or the peer restarted. Messages may have been lost."""

    peer: ReplicaId


class Reconfigure(msgspec.Struct, frozen=True):
    """A request to decide a seal that ends this epoch. `configuration` is that of the next epoch."""

    token: int
    configuration: Configuration


class Yield(msgspec.Struct, frozen=True):
    """A request to give up leadership (shutdown, sick disk), to `successor` if the protocol supports that."""

    successor: ReplicaId | None = None


class Admitted(msgspec.Struct, frozen=True):
    """The peers have durably recorded this replica's disk. From now on it may promise and vote."""


Event: TypeAlias = (
    Received
    | Proposed
    | ReadRequested
    | TimerFired
    | Persisted
    | SnapshotTaken
    | SnapshotInstalled
    | SnapshotUnavailable
    | PeerReset
    | Reconfigure
    | Yield
    | Admitted
)


# ---------------------------------------------------------------------------------------------------------- effects


class Persist(msgspec.Struct, frozen=True):
    """Make ``writes`` durable, atomically."""

    ticket: Ticket
    writes: tuple[Write, ...]


class Send(msgspec.Struct, frozen=True):
    """Send ``message`` to each of ``to`` (never the sender itself) once ticket ``after`` is durable."""

    to: tuple[ReplicaId, ...]
    message: Message
    after: Ticket = NO_TICKET


class Deliver(msgspec.Struct, frozen=True, gc=False):
    """Apply `commands`: they are decided at `position`, and all their dependencies have been delivered.

    A no-op delivers an empty tuple, so that the applied frontier advances without gaps. `object` is empty for a total
    order.
    """

    position: int
    commands: tuple[Command, ...]
    object: str = ""


class Install(msgspec.Struct, frozen=True):
    """Replace the applied state of `object` with `image`, which a peer exported at `position`.

    Ignored if the object is already at or beyond `position`. The protocol must have made the image durable itself, and
    must repeat the effect after a restart if `Context.applied` is behind it.
    """

    object: str
    position: int
    image: bytes


class Answer(msgspec.Struct, frozen=True):
    """The encoded results of a `command` that a register protocol has executed, for the waiting client."""

    command: Command
    results: bytes


class GrantRead(msgspec.Struct, frozen=True):
    """Permission to serve a read from the local state once it is applied up to `frontier`."""

    token: int
    frontier: Frontier


class Reason:
    """Reasons for rejecting a command or a read (`Reject.reason`)."""

    NOT_LEADER: Final = "not leader"
    OVERLOADED: Final = "overloaded"
    SEALED: Final = "sealed"
    UNSUPPORTED: Final = "unsupported"
    LOST: Final = "lost"


class Reject(msgspec.Struct, frozen=True):
    """Rejection of a command: this replica will not answer it.

    If `definite`, the command was never proposed and will never take effect; otherwise it may still be decided. `hint`
    is the replica to try instead, if known.
    """

    command: Command
    reason: str
    definite: bool
    hint: ReplicaId | None = None


class RejectRequest(msgspec.Struct, frozen=True):
    """Rejection of a `ReadRequested` or a `Reconfigure`, by token.

    Both go into `Effects.refused_reads`. A read is always safe to retry.
    """

    token: int
    reason: str
    definite: bool = True
    hint: ReplicaId | None = None


class Sealed(msgspec.Struct, frozen=True):
    """The end of the epoch: the seal is decided at `frontier`, and `configuration` follows.

    Everything before the seal has been delivered. The seal itself never is, so a replica that restarts before the epoch
    switch is durable reaches it again.

    `mark` is passed to the next epoch as `Context.snapshot_mark`. It must be the same on every replica.
    """

    frontier: Frontier
    configuration: Configuration
    mark: bytes = b""


class SnapshotWish(msgspec.Struct, frozen=True):
    """A request to fetch a snapshot covering `frontier` from `peer`, which has discarded the needed log entries."""

    peer: ReplicaId
    frontier: Frontier


class Effects(msgspec.Struct):
    """The output of one step. Lists are ordered. `timers` maps a name to a deadline, or to None to cancel it."""

    persists: list[Persist] = msgspec.field(default_factory=list)
    sends: list[Send] = msgspec.field(default_factory=list)
    timers: dict[str, float | None] = msgspec.field(default_factory=dict)
    deliveries: list[Deliver] = msgspec.field(default_factory=list)
    reads: list[GrantRead] = msgspec.field(default_factory=list)
    rejections: list[Reject] = msgspec.field(default_factory=list)
    refused_reads: list[RejectRequest] = msgspec.field(default_factory=list)
    sealed: Sealed | None = None
    snapshot_wish: SnapshotWish | None = None
    installs: list[Install] = msgspec.field(default_factory=list)
    answers: list[Answer] = msgspec.field(default_factory=list)
    notices: tuple[ElectionNotice, ...] = ()
    """Optional explanations of elections, which the replica logs and counts."""


# ----------------------------------------------------------------------------------------------------- capabilities


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """The features that a protocol supports. Node, client and benchmark reject other requests with a clear error."""

    total_order: bool
    """One order over all commands; otherwise an order per key or object, or registers."""
    transactions: bool
    """Commands may touch several keys."""
    compare_and_set: bool
    """A command's effect may depend on what it reads."""
    exactly_once: bool
    """A retried command is executed only once. Without this, a write with unknown outcome must not be retried."""
    reads: frozenset[str]
    """Supported linearizable read methods: `log`, `read-index`, `lease`, `quorum`."""
    routing: str
    """The replica that a client should contact: `leader`, `owner`, `nearest` or `head-tail`."""
    crash_recovery: bool
    """A replica can restart from its disk and keep its identity."""
    reconfiguration: bool
    """The protocol can decide a seal."""
    footprints: bool = False
    """The protocol needs `Command.footprint` and `ReadRequested.footprint`."""
    registers: bool = False
    """The protocol updates registers instead of ordering commands. It uses `Context.registers` and `Answer`."""
    linearizable: bool = True
    """An acknowledged write is visible to every later operation. If False, the protocol is only eventually consistent
    and has no linearizable reads.
    """
    shared_puts_max: int = 1
    """For per-object orders: how many puts of a batch may share a command although their keys differ. Meant for
    protocols with `transactions` that decide a step's proposals together anyway.
    """
    follower_reads: bool = False
    """From `FOLLOWER_READS_LEVEL` on, the protocol grants `ReadRequested` at any voting member, not only at the leader.
    A member that cannot reach a leader rejects the read within a bounded time.
    """
    local_reads: bool = False
    """A healthy member may grant `ReadRequested` without a message. Safety then depends on bounded clock drift."""
    leader_transfer: bool = False
    """The leader hands over to the successor that `Yield` names. With `leader` routing, the cluster then accepts the
    option `leader_region`, which the driver implements.
    """
    follower_writes: bool = False
    """With `leader` routing and `follower_reads`: a voting follower also takes `Proposed`, and forwards the commands,
    possibly more than once. Clients then use their nearest replica. Only the leader is `Status.accepting`.
    """


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """A protocol's status, for operators and metrics."""

    role: str
    leader: ReplicaId | None
    ballot: str
    decided: Frontier
    """The decided frontier. A protocol with many objects reports the sum of their positions, to keep this cheap."""
    delivered: Frontier
    accepting: bool
    """True if commands would currently be proposed rather than rejected."""
    log_first: int = 0
    """The first position that the log still holds or will hold; 0 for a protocol without a log."""
    queued: int = 0
    in_flight: int = 0
    counters: dict[str, int] = {}
    """Protocol-specific monotonic counters since this instance was created, such as EPaxos' fast and slow paths. They
    become metrics, so names are in snake case.
    """
    sealing: bool = False
    """True if commands are rejected because the epoch is about to end. The replica then holds clients' handshakes."""


class DiskHealth(msgspec.Struct):
    """The state of the replica's disk, which the driver updates between steps.

    These are hints for liveness, and a protocol may ignore them: the driver also sends `Yield`, and stops stepping a
    protocol whose disk is stalled.
    """

    sync_s: float = 0.0
    """The duration of the last sync."""
    abstains: bool = False
    """This replica should not campaign, because a quorum of the others has healthier disks."""
    stalled: bool = False
    """Pending writes may never complete, so a leadership transfer must not wait for them."""
    proposal_bytes_max: int = 1 << 62
    """The driver holds back `Proposed` while more bytes of commands than this wait for the disk. A leader should do the
    same with the commands that its peers forward.
    """


def base_feature_level() -> int:
    """Return the feature level that every release supports."""
    return 1


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """The environment of a protocol instance, passed to its constructor on every start."""

    replica: ReplicaId
    configuration: Configuration
    stable: Stable
    randomness: Randomness
    incarnation: int
    """Increases with every start of this replica, and is durable before the protocol is constructed."""
    applied: Frontier
    """The frontier of the recovered local state. Positions up to it are decided and must not be redelivered. It may be
    beyond the end of the local log.
    """
    base: Frontier = 0
    """The sealed frontier of the previous epoch, where this one starts (0 for the first)."""
    snapshot: Frontier = 0
    """The frontier of the durable snapshot, local or installed (0 for none). If it is beyond what the protocol recorded
    as decided, the snapshot was installed just before a crash, and the log up to it may hold values that were never
    decided.
    """
    snapshot_mark: bytes = b""
    """The `Protocol.snapshot_mark` stored with that snapshot."""
    voting: bool = True
    """False until the peers have admitted this replica. Until then it may learn, but must not promise, vote, campaign
    or generate identifiers: another disk may have used its id, with the same incarnation numbers.
    """
    registers: Registers | None = None
    """The semantics of records, for protocols that declare `registers`."""
    objects: Objects | None = None
    """The applied state by object, for protocols that order by object."""
    disk: DiskHealth = msgspec.field(default_factory=DiskHealth)
    """A read-only view that stays current."""
    feature_level: Callable[[], int] = base_feature_level
    """Returns the feature level that all members are known to support. It may rise between steps. A protocol sends and
    writes nothing that needs a higher one, except in reply to a message of that level.
    """
    batching: bool = True
    """False in experiments without batching. A step then brings at most one message, command or read, and the option
    ``batch_max`` is 1. Commands and reads that have queued inside the protocol should not share a message either.
    """
    links: Mapping[ReplicaId, LinkHealth] = msgspec.field(default_factory=unmeasured_links)
    """A read-only view of the link to each peer, which stays current. Look peers up by id; do not iterate over it."""


class Protocol(ABC):
    """Base class of protocols: one replica's instance for one epoch. Not thread-safe."""

    @abstractmethod
    def start(self, now: float) -> Effects:
        """Recover from `Context.stable` and set timers. Called once, before any step. Raises `CorruptRecord`."""

    @abstractmethod
    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """Process `events` in order and return the effects. `now` is monotonic time in seconds."""

    @abstractmethod
    def status(self) -> Status:
        """Return the current status. Called often, so it must be cheap."""

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """Return protocol metadata to store with a snapshot of the local state at `frontier`.

        The driver passes it to any replica that installs the snapshot in the same epoch, or restarts from it. Raft
        stores the term of the last entry and EPaxos what was executed for each key; most protocols need nothing.

        `frontier` is between that of the previous snapshot and what has been delivered. With per-object orders it may
        also cover single positions that the state held before start-up and that are yet to be redelivered.
        """
        return b""

    @property
    def patient(self) -> bool:
        """True if handling `Persisted` can be deferred without delaying a reply.

        The driver may then save a step by prepending it to the next events. Messages that waited for the ticket are
        still sent at once.
        """
        return False

    @property
    def spare(self) -> Collection[ReplicaId]:
        """The members that were not needed for this replica's most recent quorum.

        The driver may delay messages to them by a few milliseconds in order to batch them. None are dropped.
        """
        return ()

    @property
    def uses_refusals(self) -> bool:
        """True if the protocol also wants a `PeerReset` when `LinkHealth.refused_at` is set."""
        return False

    def can_wait(self, message: Message) -> bool:
        """Return True if `message` can be deferred until the next events, because nothing depends on it now.

        The driver calls this only while no client is waiting, and bounds the delay.
        """
        return False

    def local_read_index(self, now: float) -> int | None:
        """Return the position at which a read arriving at `now` would be granted without a message, or None.

        Only the simulator needs this: it checks that no replica has delivered a later position.
        """
        return None

    def check(self) -> None:  # noqa: B027 - overriding is optional
        """Assert the invariants of this replica's state. Raises `AssertionError`. Called often by the simulator."""


class RegisterCodec(msgspec.Struct, frozen=True):
    """How a backup reads, and a restore writes, the records of a register protocol."""

    table: str
    split: Callable[[Any], tuple[tuple[int, ...], bytes]]
    """Returns a record's version, which is higher for a later write, and its content (`Registers`)."""
    initial: Callable[[bytes], Record]
    """Returns a record of this content that every later write supersedes."""


class ProtocolSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A protocol's declaration: the object that an entry point of the group `synod.protocols` refers to."""

    name: str
    summary: str
    capabilities: Capabilities
    messages: tuple[type[Message], ...]
    tables: Mapping[str, type[Record] | tuple[type[Record], ...]]
    """The record types by table. Table names are lower-case words, unique in the protocol."""
    options: type[msgspec.Struct]
    """A frozen struct of the options with their defaults; durations end in ``_s``, sizes in ``_bytes``."""
    create: Callable[[Context, Any], Protocol]
    """Builds a protocol instance from a context and an instance of `options`."""
    validate: Callable[[Configuration, Any], None]
    """Raises `ConfigurationError` for an invalid configuration, such as one with disjoint quorums."""
    narrow: Callable[[Capabilities, Any], Capabilities] | None = None
    """Adjusts the capabilities to the options. None if all are unconditional."""
    quorums: Callable[[Configuration, Any], Any] | None = None
    """Returns the quorum system for a configuration and its parsed options. None means majorities."""
    refit: Callable[[Configuration, Configuration, frozenset[str]], Options] | None = None
    """Given the old and the new configuration, returns the new options adjusted to the number of members. The set names
    the options that the operator chose, which must be kept. None if no option depends on the membership.
    """
    by_member: bool = False
    """Some records belong to individual members, so an epoch cannot continue with fewer members, even after a permanent
    loss.
    """
    inherits: bool = False
    """An epoch's records carry over into the next epoch instead of being discarded."""
    registers: tuple[str, Callable[[Any], tuple[object, bytes]]] | None = None
    """For register protocols: the table of the registers, and a function that splits a record into version and content.
    Replicas with the same version of a key must have the same content. None if there is no such invariant.
    """
    feature_level: int = 1
    """The feature level that a cluster must have reached before it switches to this protocol."""
    register_codec: RegisterCodec | None = None
    """For register protocols, which can be neither backed up nor restored without it."""
    option_levels: Mapping[str, int] = {}
    """The feature level that a cluster must have reached before it accepts an option, for options added later."""
    weaknesses: Callable[[Any], list[str]] | None = None
    """Returns a warning for each of the parsed options that weakens a guarantee. None if no option does."""
    simulation: SimulationSpec | None = None
    """What the simulator varies, assumes and checks. None means the defaults, with three replicas."""

    def offers(self, options: Any) -> Capabilities:
        """Return the capabilities of a cluster with these options."""
        return self.capabilities if self.narrow is None else self.narrow(self.capabilities, options)


LEADER_REGION: Final = "leader_region"
"""The option that names the leader's preferred region. It is stored with the protocol's options, but not passed on."""


def _supports_leader_region(spec: ProtocolSpec) -> bool:
    transfers = spec.capabilities.leader_transfer and spec.capabilities.routing == "leader"
    return transfers and LEADER_REGION not in spec.options.__struct_fields__  # a plug-in's own option stays its own


def option_names(spec: ProtocolSpec) -> set[str]:
    """Return the options that a cluster of this protocol accepts."""
    return {*spec.options.__struct_fields__, *([LEADER_REGION] if _supports_leader_region(spec) else [])}


def leader_region_of(spec: ProtocolSpec, configuration: Configuration) -> str:
    """Return the leader's preferred region, or "" if there is none."""
    return str(configuration.options.get(LEADER_REGION, "")) if _supports_leader_region(spec) else ""


def parse_options(spec: ProtocolSpec, options: Options) -> Any:
    """Convert `options` to the protocol's options type. Raises `ConfigurationError` naming the field."""
    known = option_names(spec)
    for name, value in options.items():
        if name == LEADER_REGION and name not in known:
            raise ConfigurationError(
                f"protocol.options.{name}: protocol {spec.name!r} has no single leader that can be transferred, so it "
                "cannot prefer a region"
            )
        if name not in known:
            accepted = ", ".join(sorted(known)) or "none"
            raise ConfigurationError(
                f"protocol.options.{name}: protocol {spec.name!r} has no such option (it has: {accepted})"
            )
        if isinstance(value, int) and not -(1 << 63) <= value < 1 << 64:  # it could be neither sent nor stored
            raise ConfigurationError(f"protocol.options.{name}: does not fit in 64 bits")
    own = {name: value for name, value in options.items() if name in spec.options.__struct_fields__}
    try:
        return msgspec.convert(own, spec.options)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"protocol.options: {error}") from None


def validate_configuration(spec: ProtocolSpec, configuration: Configuration) -> Any:
    """Check ``configuration`` for ``spec`` and return the parsed options. Raises `ConfigurationError`."""
    ids = [member.replica for member in configuration.members]
    if not ids:
        raise ConfigurationError("members: a cluster has at least one replica")
    for replica in ids:
        if replica < 1:
            raise ConfigurationError(f"members: replica id {replica} is not a positive integer")
    for replica in sorted(set(ids)):
        if ids.count(replica) > 1:
            raise ConfigurationError(f"members: replica id {replica} appears more than once")
    for replica in sorted(set(ids) & set(configuration.retired)):
        raise ConfigurationError(f"members: replica id {replica} has been used before; ids are never used again")
    options = parse_options(spec, configuration.options)
    spec.validate(configuration, options)
    return options
