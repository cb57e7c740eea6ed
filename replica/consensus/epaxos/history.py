"""The keys of executed EPaxos instances, kept so that recovery can be validated after their records are discarded.

A recovery asks whether a decided instance *conflicts* with a value: it interferes, is not among the value's
dependencies, and does not depend on it (`recovery`). Records of executed instances are discarded after snapshots, but
the question may come much later, from a replica that pre-accepted a value, was partitioned, and recovers it after its
leader has failed. So the keys of executed instances are kept longer than their values, and across restarts: they go
into each snapshot's metadata (`Protocol.snapshot_mark`), and a replica that installs the snapshot knows what its sender
knew. Instances executed after the snapshot are read from disk on demand.

*Traces* are the latest instances, each with its dependencies. Older ones are folded into *generations*, which hold for
each key and space the highest number that wrote it and the highest that read it. The highest suffices. An instance is
folded once its whole space up to it, and all its dependencies, are executed. Any undecided instance is then later than
its dependencies, so it conflicts with a value exactly if its number is beyond the value's dependencies; and if any
instance does, the highest does.

An instance is *stable*, and forgotten, once no recovery can ask about it. Each replica reports how far it has executed
and which numbers it has used (`Progress`); its later proposals follow everything that it had executed. Once all
replicas have executed an instance, and everything that they had proposed before reporting that is executed here, no
undecided instance can lack it as a dependency. In a healthy cluster that takes moments.

While a replica is down nothing becomes stable, and keys accumulate. Beyond two generations of ``KEYS_MAX`` the older
one is dropped, and this replica is *blind* to it: it can no longer find the conflicts of a value whose dependencies end
there.

The published protocol discards nothing. This retention scheme is specific to this implementation.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

import msgspec

from .interference import AccessSet, raise_to
from .messages import Dependencies

KEYS_MAX: Final = 1 << 16
"""Keys and intervals in a generation."""

KEYS_BYTES_MAX: Final = 8 << 20
"""Bytes of keys in a generation. Two generations and the traces must fit a snapshot's header."""

RECENT_MAX: Final = 1 << 12
"""Keys and intervals in traces; when there are more, the older half of the traces is folded."""

Interval: TypeAlias = tuple[bytes, bytes]


class Trace(NamedTuple):
    """One executed instance, by rank of its space."""

    rank: int
    number: int
    dependencies: Dependencies
    access: AccessSet

    @property
    def weight(self) -> int:
        """Its size, counted in keys and intervals."""
        access = self.access
        return 1 + len(access.writes) + len(access.reads) + len(access.ranges) + len(access.written_ranges)


Reader: TypeAlias = Callable[[int, int, int], Iterator[Trace]]
"""Reads the decided instances of a rank's space from disk, from a first to a last number, without no-ops."""


class _EncodedTrace(msgspec.Struct, frozen=True, array_like=True):
    """A trace in a mark."""

    rank: int
    number: int
    dependencies: Dependencies
    writes: tuple[bytes, ...]
    reads: tuple[bytes, ...]
    ranges: tuple[Interval, ...]
    written_ranges: tuple[Interval, ...]


class _Mark(msgspec.Struct, frozen=True, array_like=True):
    """The history that is stored with a snapshot."""

    blind: Dependencies
    keys: dict[bytes, list[int]]
    intervals: list[tuple[bytes, bytes, list[int]]]
    traces: list[_EncodedTrace]
    closing: int = 0
    """The epoch, if it was known to be closing (`epoch_end`)."""


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(_Mark)


def closing_in(mark: bytes) -> int:
    """Return the epoch that was closing when a snapshot was taken, or 0. Raises `msgspec.DecodeError`."""
    return _decoder.decode(mark).closing if mark else 0


class _Generation:
    """For each key, the highest numbers that wrote it, by rank, followed by the highest that read it."""

    __slots__ = ("keys", "intervals", "top", "reach", "size")

    def __init__(self, n: int) -> None:
        self.keys: dict[bytes, list[int]] = {}
        self.intervals: dict[Interval, list[int]] = {}
        self.top = [0] * n
        """The highest numbers in it."""
        self.reach = [0] * n
        """The highest numbers in it or among their dependencies."""
        self.size = 0
        """Bytes of keys."""

    @property
    def full(self) -> bool:
        return len(self.keys) + len(self.intervals) >= KEYS_MAX or self.size >= KEYS_BYTES_MAX

    def fold(self, trace: Trace) -> None:
        n, rank, number, access = len(self.top), trace.rank, trace.number, trace.access
        keys, intervals = self.keys, self.intervals
        for names, place in ((access.writes, rank), (access.reads, n + rank)):
            for key in names:
                entry = keys.get(key)
                if entry is None:
                    keys[key] = entry = [0] * (2 * n)
                    self.size += len(key)
                entry[place] = max(entry[place], number)
        for spans, place in ((access.written_ranges, rank), (access.ranges, n + rank)):
            for interval in spans:
                entry = intervals.get(interval)
                if entry is None:
                    intervals[interval] = entry = [0] * (2 * n)
                    self.size += len(interval[0]) + len(interval[1])
                entry[place] = max(entry[place], number)
        self.top[rank] = max(self.top[rank], number)
        raise_to(self.reach, trace.dependencies)
        self.reach[rank] = max(self.reach[rank], number)

    def against(self, rank: int, access: AccessSet, dependencies: Dependencies) -> tuple[int, int] | None:
        """Return an instance of another space, beyond ``dependencies``, that interferes with ``access``."""
        if not any(r != rank and top > dependencies[r] for r, top in enumerate(self.top)):
            return None
        n = len(dependencies)
        for key, entry in self._entries(access):
            written, read = _beyond(rank, entry, 0, dependencies), _beyond(rank, entry, n, dependencies)
            if written is not None and access.interferes(AccessSet({key: None}, {})):
                return written
            if read is not None and access.interferes(AccessSet({}, {key: None})):
                return read
        for interval, entry in self.intervals.items():
            written, read = _beyond(rank, entry, 0, dependencies), _beyond(rank, entry, n, dependencies)
            if written is not None and access.interferes(AccessSet({}, {}, (), (interval,))):
                return written
            if read is not None and access.interferes(AccessSet({}, {}, (interval,))):
                return read
        return None

    def _entries(self, access: AccessSet) -> Iterable[tuple[bytes, list[int]]]:
        if access.wide:
            return self.keys.items()
        return [(key, self.keys[key]) for keys in (access.writes, access.reads) for key in keys if key in self.keys]


class History:
    """One replica's history of executed instances. Lists are indexed by the ``n`` members' ranks."""

    def __init__(self, n: int, read: Reader) -> None:
        self._n = n
        self._read = read
        self._traces: deque[Trace] = deque()
        self._weight = 0
        self._young = _Generation(n)
        self._old = _Generation(n)
        self.blind = [0] * n
        """Up to these numbers, instances that a recovery may ask about have been forgotten."""
        self._unread = [(0, 0)] * n
        """The (low, high] range that was executed before this start and is only on disk."""
        self._stable = [0] * n
        self._stable_after = [0] * n
        """What this replica must have executed for those numbers to be stable."""
        self._awaited: tuple[Dependencies, Dependencies] | None = None
        """The numbers that become stable next, and what must be executed first."""

    def __len__(self) -> int:
        """Return the number of keys and intervals kept."""
        generations = (self._young, self._old)
        return self._weight + sum(len(each.keys) + len(each.intervals) for each in generations)

    def add(self, rank: int, number: int, dependencies: Dependencies, access: AccessSet) -> None:
        """Record an executed instance. A no-op touches no keys."""
        self._append(Trace(rank, number, dependencies, access))

    def _append(self, trace: Trace) -> None:
        self._traces.append(trace)
        self._weight += trace.weight

    # ---------------------------------------------------------------------------------------------------------- queries

    def against(self, rank: int, number: int, access: AccessSet, dependencies: Dependencies) -> tuple[int, int] | None:
        """Return the (rank, number) of a decided instance that conflicts with the given undecided one, if there is one.

        Its own space has no conflicts: it follows the earlier instances there, and the later ones follow it. Raises
        `CorruptRecord`.
        """
        for traces in (self._traces, *self._read_unloaded(rank, dependencies)):
            for trace in traces:
                if (
                    trace.number > dependencies[trace.rank]
                    and trace.rank != rank
                    and trace.dependencies[rank] < number
                    and access.interferes(trace.access)
                ):
                    return trace.rank, trace.number
        return self._young.against(rank, access, dependencies) or self._old.against(rank, access, dependencies)

    def is_blind(self, rank: int, dependencies: Dependencies) -> bool:
        """Return True if a conflict of an instance of that space, with these dependencies, may be forgotten."""
        return any(other != rank and self.blind[other] > number for other, number in enumerate(dependencies))

    def _read_unloaded(self, rank: int, dependencies: Dependencies) -> Iterator[Iterator[Trace]]:
        for other, (low, high) in enumerate(self._unread):
            first = max(low, dependencies[other]) + 1
            if other != rank and first <= high:
                yield self._read(other, first, high)

    # ------------------------------------------------------------------------------------------------------ forgetting

    def tick(self, executed: Dependencies, everywhere: Dependencies | None, proposed: Dependencies) -> None:
        """Forget stable instances, and fold excess traces.

        ``executed`` is this replica's progress and ``everywhere`` that of all replicas, or None if some have not
        reported. ``proposed`` holds the highest numbers that they had used when they reported.
        """
        if self._awaited is not None and _covers(executed, self._awaited[1]):
            raise_to(self._stable, self._awaited[0])
            raise_to(self._stable_after, self._awaited[1])
            self._awaited = None
            self._forget()
        if self._awaited is None and everywhere is not None and not _covers(self._stable, everywhere):
            self._awaited = (everywhere, proposed)
        if self._weight > RECENT_MAX:
            self._fold(executed)

    def _forget(self) -> None:
        stable, traces = self._stable, self._traces
        while traces and traces[0].number <= stable[traces[0].rank]:
            self._weight -= traces.popleft().weight
        if _covers(stable, self._old.top):
            self._old = _Generation(self._n)
        if _covers(stable, self._young.top):
            self._young = _Generation(self._n)
        self._unread = [(max(low, done), high) for (low, high), done in zip(self._unread, stable, strict=True)]

    def _fold(self, executed: Dependencies) -> None:
        """Fold the eligible traces in the older half."""
        kept: list[Trace] = []
        traces, young = self._traces, self._young
        ahead = self._weight
        while ahead > RECENT_MAX // 2:
            trace = traces.popleft()
            weight = trace.weight
            ahead -= weight
            if trace.number > executed[trace.rank] or not _covers(executed, trace.dependencies):
                kept.append(trace)
                continue
            self._weight -= weight
            if trace.number > self._stable[trace.rank]:
                if young.full:
                    raise_to(self.blind, self._old.top)
                    self._old, self._young = young, _Generation(self._n)
                    young = self._young
                young.fold(trace)
        traces.extendleft(reversed(kept))
        while self._weight > KEYS_MAX:
            # One of their dependencies is stuck, and there are too many to keep individually.
            trace = traces.popleft()
            self._weight -= trace.weight
            self.blind[trace.rank] = max(self.blind[trace.rank], trace.number)

    def mark(
        self, frontier: Sequence[int], executed: Dependencies, pending: Iterable[Trace] = (), closing: int = 0
    ) -> bytes:
        """Return the mark for a snapshot at ``frontier``. Raises `CorruptRecord`.

        The state may contain more than was executed since this start: single instances above its earlier frontier. Some
        are ``pending``, decided and to be executed again; others are known from a peer's mark.
        """
        for rank, (low, high) in enumerate(self._unread):
            if low < high:
                for trace in self._read(rank, low + 1, high):
                    self._append(trace)
                    if self._weight > 2 * RECENT_MAX:
                        self._fold(executed)
        self._unread = [(0, 0)] * self._n
        blind = list(self.blind)
        if not _covers(frontier, self._stable_after):
            raise_to(blind, self._stable)
        kept = (*self._traces, *pending)
        known = {(trace.rank, trace.number) for trace in kept}
        for rank, (done, held) in enumerate(zip(executed, frontier, strict=True)):
            for number in range(done + 1, held + 1):
                if (rank, number) not in known:
                    blind[rank] = max(blind[rank], number)
        keys: dict[bytes, list[int]] = {}
        intervals: dict[Interval, list[int]] = {}
        for generation in (self._old, self._young):
            if not _covers(frontier, generation.reach):
                # A replica at this frontier may still have to decide their dependencies, so the folded data is
                # unusable.
                raise_to(blind, generation.top)
                continue
            for key, entry in generation.keys.items():
                keys[key] = list(map(max, keys[key], entry)) if key in keys else entry
            for interval, entry in generation.intervals.items():
                intervals[interval] = list(map(max, intervals[interval], entry)) if interval in intervals else entry
        traces = [
            _EncodedTrace(
                trace.rank,
                trace.number,
                trace.dependencies,
                tuple(trace.access.writes),
                tuple(trace.access.reads),
                trace.access.ranges,
                trace.access.written_ranges,
            )
            for trace in kept
        ]
        spans = [(first, last, entry) for (first, last), entry in intervals.items()]
        return _encoder.encode(_Mark(tuple(blind), keys, spans, traces, closing))

    def load(self, mark: bytes, frontier: Sequence[int], applied: Sequence[int]) -> None:
        """Load the mark of a snapshot at ``frontier``. Raises `msgspec.DecodeError`.

        The state is at ``applied``, and the instances in between are on disk.
        """
        n = self._n
        self._traces, self._weight = deque(), 0
        self._young, self._old = _Generation(n), _Generation(n)
        self._stable, self._stable_after, self._awaited = [0] * n, [0] * n, None
        if not mark and any(frontier):
            # A snapshot from a release that wrote no mark.
            self.blind = list(map(max, frontier, applied))
            self._unread = [(0, 0)] * n
            return
        self.blind = [0] * n
        self._unread = list(zip(frontier, applied, strict=True))
        if not mark:
            return
        known = _decoder.decode(mark)
        self.blind = list(known.blind)
        generation = self._old
        generation.keys = known.keys
        generation.intervals = {(first, last): entry for first, last, entry in known.intervals}
        generation.size = sum(map(len, known.keys)) + sum(len(first) + len(last) for first, last, _ in known.intervals)
        for entry in (*generation.keys.values(), *generation.intervals.values()):
            raise_to(generation.top, entry[:n])
            raise_to(generation.top, entry[n:])
        generation.reach = list(frontier)
        for trace in known.traces:
            access = AccessSet(
                dict.fromkeys(trace.writes), dict.fromkeys(trace.reads), trace.ranges, trace.written_ranges
            )
            self._append(Trace(trace.rank, trace.number, trace.dependencies, access))


def _covers(numbers: Sequence[int], others: Sequence[int]) -> bool:
    return all(number >= other for number, other in zip(numbers, others, strict=True))


def _beyond(rank: int, entry: list[int], place: int, dependencies: Dependencies) -> tuple[int, int] | None:
    for other, number in enumerate(dependencies):
        if other != rank and entry[place + other] > number:
            return other, entry[place + other]
    return None
