"""Options of VPaxos and WanKeeper, their validation, and the regions and quorums that they define."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from collections.abc import Set as AbstractSet

from replica.consensus.interface import Configuration, ConfigurationError, ReplicaId
from replica.consensus.multipaxos import MultiPaxosOptions
from replica.consensus.options import validate_log_options
from replica.consensus.quorums import Majority, Quorums, checked
from replica.consensus.wpaxos.options import validate_policy, zones_of


class PlacementOptions(MultiPaxosOptions, frozen=True, kw_only=True):
    """The options of MultiPaxos, for the master's and each region's log, plus those of key placement."""

    commit_delay_s: float = 0.0
    """Decisions are announced at once by default, because clients of other replicas wait for them."""
    f_z: int = -1
    """Number of regions that may fail without losing writes or availability. -1: one if there are at least three
    regions, else none. With 0, a region decides alone on its keys, which are unavailable while it is down.
    """
    zones: int = 0
    """If no member has a zone or region, assign the members round-robin to this many. 0: one region per member."""
    master: str = ""
    """The region whose replicas lead the master's log while they are up. Empty: the first member's region."""
    local_master: bool = False
    """With ``f_z = 0``, the master's region also decides the master's log alone. That log then has the latency of the
    region, and is unavailable while the region is down.
    """
    begin_at_master: bool = False
    """For ``vpaxos``: start keys in the master's region, not by hash. ``wankeeper`` always starts at the master."""
    policy: str = "consecutive"
    """The migration policy: ``immediate``, ``consecutive``, ``majority`` or ``average``."""
    steal_after: int = 3
    """For ``consecutive``: the number of consecutive accesses from one region that moves a key there."""
    steal_window: int = 16
    """For ``majority``: the accesses counted per decision. For ``average``: the span of the moving average."""
    steal_rest_s: float = 0.5
    """Minimum time that a key stays after a move: hysteresis against duelling regions."""


class RegionMajorities(Quorums):
    """Majorities in a number of regions. Two quorums intersect if they share a region."""

    def __init__(
        self,
        members: Iterable[ReplicaId],
        regions: Sequence[Collection[ReplicaId]],
        *,
        q1_regions: int,
        q2_regions: int,
    ) -> None:
        """``regions`` are those that count; they need not cover all members. Raises `ConfigurationError`."""
        super().__init__(members)
        self._regions = [frozenset(region) for region in regions]
        self._majorities = sorted(len(region) // 2 + 1 for region in regions)
        self._q1, self._q2 = q1_regions, q2_regions
        if not (0 < q1_regions <= len(regions) and 0 < q2_regions <= len(regions) < q1_regions + q2_regions):
            raise ConfigurationError(
                f"regions: quorums in {q1_regions} and in {q2_regions} of {len(regions)} regions need not intersect"
            )

    def _count_majorities(self, acks: AbstractSet[ReplicaId]) -> int:
        return sum(2 * len(acks & region) > len(region) for region in self._regions)

    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._count_majorities(acks) >= self._q1

    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._count_majorities(acks) >= self._q2

    @property
    def phase1_size(self) -> int:
        return sum(self._majorities[: self._q1])

    @property
    def phase2_size(self) -> int:
        return sum(self._majorities[: self._q2])


def regions_of(configuration: Configuration, options: PlacementOptions) -> dict[str, list[ReplicaId]]:
    """Return the members of each region, in the order of the regions' logs. Raises `ConfigurationError`."""
    rows: dict[str, list[ReplicaId]] = {}
    for replica, region in sorted(zones_of(configuration, options).items()):
        rows.setdefault(region, []).append(replica)
    return {region: rows[region] for region in sorted(rows)}


def _tolerated(regions: int, options: PlacementOptions) -> int:
    return options.f_z if options.f_z >= 0 else int(regions >= 3)


def survives_region_loss(configuration: Configuration, options: PlacementOptions) -> bool:
    """Return True if every log survives the loss of a region."""
    return _tolerated(len(regions_of(configuration, options)), options) > 0


def quorums_of(configuration: Configuration, options: PlacementOptions) -> Quorums:
    """Return the smallest quorums of any log, which is what all logs guarantee. Raises `ConfigurationError`."""
    rows = list(regions_of(configuration, options).values())
    f_z = _tolerated(len(rows), options)
    if len(rows) < 2 * f_z + 1:
        raise ConfigurationError(
            f"protocol.options.f_z: losing {f_z} regions needs {2 * f_z + 1} regions or more; there are {len(rows)}"
        )
    return checked(RegionMajorities(configuration.replicas, rows, q1_regions=len(rows) - f_z, q2_regions=f_z + 1))


def quorums_by_log(configuration: Configuration, options: PlacementOptions) -> list[Quorums]:
    """Return the quorums of the master's log, then of each region's. Raises `ConfigurationError`."""
    common = quorums_of(configuration, options)
    rows = list(regions_of(configuration, options).values())
    if _tolerated(len(rows), options):
        return [common] * (1 + len(rows))
    replicas = configuration.replicas
    alone = [checked(RegionMajorities(replicas, [row], q1_regions=1, q2_regions=1)) for row in rows]
    master = master_log(configuration, options) - 1
    return [alone[master] if options.local_master else Majority(replicas), *alone]


def voters_by_log(configuration: Configuration, options: PlacementOptions) -> list[tuple[ReplicaId, ...]]:
    """Return the replicas whose votes count in the master's log, then in each region's (see `quorums_by_log`)."""
    rows = [tuple(row) for row in regions_of(configuration, options).values()]
    replicas = tuple(configuration.replicas)
    if _tolerated(len(rows), options):
        return [replicas] * (1 + len(rows))
    return [rows[master_log(configuration, options) - 1] if options.local_master else replicas, *rows]


def master_log(configuration: Configuration, options: PlacementOptions) -> int:
    """Return the log of the master's home region."""
    regions = regions_of(configuration, options)
    first = regions[options.master][0] if options.master in regions else configuration.replicas[0]
    return next(log for log, members in enumerate(regions.values(), 1) if first in members)


def homes_by_log(configuration: Configuration, options: PlacementOptions) -> list[tuple[ReplicaId, ...]]:
    """Return the preferred leaders of the master's log, then of each region's."""
    regions = regions_of(configuration, options)
    first = list(regions.values())[master_log(configuration, options) - 1]
    others = [replica for replica in configuration.replicas if replica not in first]
    return [(*first, *others), *map(tuple, regions.values())]


def validate(configuration: Configuration, options: PlacementOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    validate_log_options(options)
    if options.f_z < -1:
        raise ConfigurationError("protocol.options.f_z: must be 0 or more, or -1 for the default")
    validate_policy(options)
    regions = regions_of(configuration, options)
    if options.master and options.master not in regions:
        raise ConfigurationError(
            f"protocol.options.master: there is no region {options.master!r} (there are: {', '.join(regions)})"
        )
    if options.local_master and survives_region_loss(configuration, options):
        raise ConfigurationError(
            "protocol.options.local_master: needs f_z = 0, because otherwise no region decides alone"
        )
    quorums_by_log(configuration, options)
