"""Quorum systems (majority, flexible, grid, fast, egalitarian), independent of any protocol.

A quorum system is two monotone predicates over sets of members. `phase1` holds for sets that can elect a leader (and
tell it what may have been decided), `phase2` for sets that can decide a value. A system is safe if every phase-1 quorum
intersects every phase-2 quorum (Howard, Malkhi, Spiegelman 2016); quorums of the same phase need not intersect. The
constructors check this and raise `ConfigurationError` naming the offending field.

Because the predicates are monotone, disjoint quorums exist if and only if some set satisfies phase 1 while its
complement satisfies phase 2. `find_disjoint` searches all subsets for one, which is exact for any system and fast up to
`ENUMERATION_MEMBERS_MAX` members. Each class also has a closed formula, and the tests compare the two.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from .interface import ConfigurationError, ReplicaId

ENUMERATION_MEMBERS_MAX: Final = 12
"""`checked` enumerates all subsets (up to 4096) of systems with at most this many members."""


class Quorums(ABC):
    """Base class of quorum systems. Acknowledgements are sets of replica ids; non-members are ignored."""

    def __init__(self, members: Iterable[ReplicaId]) -> None:
        """Raises `ConfigurationError` if `members` is empty."""
        self.members: frozenset[ReplicaId] = frozenset(members)
        if not self.members:
            raise ConfigurationError("members: a quorum system needs at least one replica")

    @abstractmethod
    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        """Return True if `acks` contains a phase-1 quorum."""

    @abstractmethod
    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        """Return True if `acks` contains a phase-2 quorum."""

    @property
    @abstractmethod
    def phase1_size(self) -> int:
        """The size of the smallest phase-1 quorum."""

    @property
    @abstractmethod
    def phase2_size(self) -> int:
        """The size of the smallest phase-2 quorum."""

    def pre_vote(self, acks: AbstractSet[ReplicaId]) -> bool:
        """Return True if a replica with these grants should campaign: it could be elected, and then also decide.

        With flexible quorums, one that could only be elected would keep deposing one that can decide.
        """
        return self.phase1(acks) and self.phase2(acks)

    def meets_every_phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        """Return True if `acks` intersects every phase-1 quorum.

        In that case no other leader can have been elected before these replicas acknowledged, which is what quorum
        reads and ReadIndex need. Every phase-2 quorum qualifies; smaller sets may too.
        """
        return not self.phase1(self.members - acks)


class _CountedQuorums(Quorums):
    """Quorums that depend only on the number of acknowledgements. A subclass sets the two sizes."""

    _q1: int
    _q2: int

    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        return len(acks & self.members) >= self._q1

    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        return len(acks & self.members) >= self._q2

    @property
    def phase1_size(self) -> int:
        return self._q1

    @property
    def phase2_size(self) -> int:
        return self._q2


class Majority(_CountedQuorums):
    """Majority quorums: more than half of the members, for both phases."""

    def __init__(self, members: Iterable[ReplicaId]) -> None:
        super().__init__(members)
        self._q1 = self._q2 = len(self.members) // 2 + 1


class Flexible(_CountedQuorums):
    """Flexible quorums: any `q1` members for phase 1 and any `q2` for phase 2, with `q1 + q2 > n`.

    A small `q2` makes decisions cheap and elections expensive: with `q2 = 1`, losing one member blocks every election.
    """

    def __init__(self, members: Iterable[ReplicaId], *, q1: int, q2: int) -> None:
        """Raises `ConfigurationError` naming ``q1`` or ``q2``."""
        super().__init__(members)
        n = len(self.members)
        for field, size in (("q1", q1), ("q2", q2)):
            if not 1 <= size <= n:
                raise ConfigurationError(
                    f"{field}: a quorum of {size} is not possible among {n} members; give 1 to {n}"
                )
        if q1 + q2 <= n:
            raise ConfigurationError(
                f"q1, q2: quorums of {q1} and {q2} among {n} members need not intersect; q1 + q2 must exceed {n}"
            )
        self._q1 = q1
        self._q2 = q2


class Grid(Quorums):
    """Grid quorums: members are grouped in zones, and a quorum is some number of members in some number of zones.

    For rows against columns, use `q1_zones=1` with the whole zone and `q2_zones=Z` with one member each. WPaxos
    (Ailijiang et al. 2019), with `Z` zones of `l` members, tolerates `f_n` failures per zone and `f_z` zone failures
    with `q1 = (Z - f_z, l - f_n)` and `q2 = (f_z + 1, f_n + 1)`; see `Grid.tolerant`.
    """

    def __init__(
        self,
        zones: Sequence[Iterable[ReplicaId]],
        *,
        q1_zones: int,
        q1_members: int,
        q2_zones: int,
        q2_members: int,
    ) -> None:
        """Raises `ConfigurationError` naming the field."""
        self._zones = tuple(frozenset(zone) for zone in zones)
        super().__init__(replica for zone in self._zones for replica in zone)
        if any(not zone for zone in self._zones):
            raise ConfigurationError("zones: a zone has no member")
        if sum(len(zone) for zone in self._zones) != len(self.members):
            raise ConfigurationError("zones: a replica is in more than one zone")
        self._q1 = (q1_zones, q1_members)
        self._q2 = (q2_zones, q2_members)
        for name, (zone_count, member_count) in (("q1", self._q1), ("q2", self._q2)):
            if not 1 <= zone_count <= len(self._zones):
                raise ConfigurationError(
                    f"{name}_zones: {zone_count} of {len(self._zones)} zones is not possible; "
                    f"give 1 to {len(self._zones)}"
                )
            able = sum(len(zone) >= member_count for zone in self._zones)
            if member_count < 1 or able < zone_count:
                raise ConfigurationError(
                    f"{name}_members: {member_count} members in each of {zone_count} zones is not possible; "
                    f"the zones have {', '.join(str(len(zone)) for zone in self._zones)} members"
                )
        if not self._intersects():
            raise ConfigurationError(
                f"q1_zones, q1_members, q2_zones, q2_members: {q1_members} members in each of {q1_zones} zones "
                f"need not meet {q2_members} members in each of {q2_zones} zones"
            )

    @classmethod
    def tolerant(cls, zones: Sequence[Iterable[ReplicaId]], *, zone_failures: int, member_failures: int) -> Grid:
        """Build a grid that decides despite `member_failures` per zone and elects despite `zone_failures`.

        All zones should have the same size. Raises `ConfigurationError`.
        """
        rows = [tuple(zone) for zone in zones]
        size = min((len(row) for row in rows), default=0)
        if member_failures < 0 or size < 2 * member_failures + 1:
            raise ConfigurationError(
                f"member_failures: {member_failures} failures in a zone need zones of at least "
                f"{2 * member_failures + 1} members; the smallest has {size}"
            )
        if zone_failures < 0 or len(rows) < 2 * zone_failures + 1:
            raise ConfigurationError(
                f"zone_failures: losing {zone_failures} zones needs at least {2 * zone_failures + 1} zones; "
                f"there are {len(rows)}"
            )
        return cls(
            rows,
            q1_zones=len(rows) - zone_failures,
            q1_members=size - member_failures,
            q2_zones=zone_failures + 1,
            q2_members=member_failures + 1,
        )

    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._holds(acks, self._q1)

    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._holds(acks, self._q2)

    @property
    def phase1_size(self) -> int:
        return self._q1[0] * self._q1[1]

    @property
    def phase2_size(self) -> int:
        return self._q2[0] * self._q2[1]

    def _holds(self, acks: AbstractSet[ReplicaId], quorum: tuple[int, int]) -> bool:
        zone_count, member_count = quorum
        return sum(len(acks & zone) >= member_count for zone in self._zones) >= zone_count

    def _intersects(self) -> bool:
        """Return True if no choice of a phase-1 and a phase-2 quorum is disjoint.

        Two quorums can share a zone without sharing a member only if the zone is large enough for both. Such zones
        serve both quorums; any other zone serves at most one.
        """
        (zones1, members1), (zones2, members2) = self._q1, self._q2
        sizes = [len(zone) for zone in self._zones]
        shared = sum(size >= members1 + members2 for size in sizes)
        narrow = [size for size in sizes if size < members1 + members2]
        only1 = sum(members1 <= size < members2 for size in narrow)
        only2 = sum(members2 <= size < members1 for size in narrow)
        either = sum(size >= max(members1, members2) for size in narrow)
        wanted = max(0, zones1 - shared - only1) + max(0, zones2 - shared - only2)
        return wanted > either


class FastQuorum(_CountedQuorums):
    """Fast Paxos quorums: classic ones of `classic` members and fast ones of `fast` (Lamport 2006).

    A fast quorum decides without a coordinator. Recovery with a classic quorum must be able to tell which value a fast
    quorum may have decided, so any classic and any two fast quorums intersect (`2 * fast + classic > 2 * n`), as do any
    two classic quorums (`2 * classic > n`).
    """

    def __init__(self, members: Iterable[ReplicaId], *, classic: int, fast: int) -> None:
        """Raises `ConfigurationError` naming ``classic`` or ``fast``."""
        super().__init__(members)
        n = len(self.members)
        if not (1 <= classic <= n and 2 * classic > n):
            raise ConfigurationError(
                f"classic: two quorums of {classic} among {n} members need not intersect; give {n // 2 + 1} to {n}"
            )
        least = (2 * n - classic) // 2 + 1
        if not (classic <= fast <= n and 2 * fast + classic > 2 * n):
            raise ConfigurationError(
                f"fast: two fast quorums of {fast} and a classic one of {classic} among {n} members need not "
                f"share a member; give {max(least, classic)} to {n}"
            )
        self._q1 = self._q2 = classic
        self._fast = fast

    def fast(self, acks: AbstractSet[ReplicaId]) -> bool:
        """Return True if `acks` contains a fast quorum."""
        return len(acks & self.members) >= self._fast

    @property
    def fast_size(self) -> int:
        """The size of the smallest fast quorum."""
        return self._fast


class Egalitarian(_CountedQuorums):
    """Quorums of leaderless protocols such as EPaxos: classic ones of `n - f`, fast ones of `n - e`.

    The system survives `f` failures, and decides uncontended commands in one round trip despite `e`. A fast quorum
    includes the proposer, so one replica fewer is needed than in Fast Paxos: `n` must be at least `2e + f - 1` and
    `2f + 1`, which is optimal (Ryabinin, Gotsman, Sutra 2025).
    """

    def __init__(self, members: Iterable[ReplicaId], *, e: int, f: int) -> None:
        """Raises `ConfigurationError` naming ``e`` or ``f``."""
        super().__init__(members)
        n = len(self.members)
        if f < 0 or 2 * f + 1 > n:
            raise ConfigurationError(f"f: surviving {f} failures needs {2 * f + 1} members; there are {n}")
        if not 0 <= e <= f:
            raise ConfigurationError(f"e: must be 0 to f, which is {f}, not {e}")
        if 2 * e + f - 1 > n:
            raise ConfigurationError(
                f"e, f: fast decisions in spite of {e} failures and survival of {f} need {2 * e + f - 1} members; "
                f"there are {n}"
            )
        self.e = e
        self.f = f
        self._q1 = self._q2 = n - f

    @property
    def fast_size(self) -> int:
        """The size of a fast quorum, the proposer included."""
        return len(self.members) - self.e


def find_disjoint(quorums: Quorums) -> tuple[frozenset[ReplicaId], frozenset[ReplicaId]] | None:
    """Return a phase-1 and a phase-2 quorum that are disjoint, or None if every pair intersects.

    Enumerates all subsets, so the cost is exponential in the number of members.
    """
    members = sorted(quorums.members)
    for bits in range(1 << len(members)):
        side = frozenset(replica for index, replica in enumerate(members) if bits >> index & 1)
        if quorums.phase1(side) and quorums.phase2(quorums.members - side):
            return side, quorums.members - side
    return None


def checked(quorums: Quorums) -> Quorums:
    """Validate a custom quorum system, by enumeration if it is small enough, and return it.

    Raises `ConfigurationError` if two quorums are disjoint, or if the full membership is not a quorum.
    """
    for field, predicate in (("phase1", quorums.phase1), ("phase2", quorums.phase2)):
        if not predicate(quorums.members):
            raise ConfigurationError(f"{field}: not even all {len(quorums.members)} members are a quorum")
    if len(quorums.members) <= ENUMERATION_MEMBERS_MAX:
        apart = find_disjoint(quorums)
        if apart is not None:
            first, second = (", ".join(map(str, sorted(side))) for side in apart)
            raise ConfigurationError(
                f"quorums: the phase-1 quorum within ({first}) misses the phase-2 quorum within ({second})"
            )
    return quorums
