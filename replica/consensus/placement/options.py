"""Options of logs by region: how many regions may be lost, when keys move, and the quorums that follow."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from collections.abc import Set as AbstractSet

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, ReplicaId
from replica.consensus.multipaxos import MultiPaxosOptions
from replica.consensus.options import validate_log_options
from replica.consensus.quorums import Majority, Quorums, checked
from replica.consensus.wpaxos.options import zones_of
from replica.consensus.wpaxos.policies import POLICIES


class PlacementOptions(MultiPaxosOptions, frozen=True, kw_only=True):
    """MultiPaxos for the master and for each region."""

    commit_delay_s: float = 0.0
    """What was decided is announced at once: clients of the other replicas wait for it."""
    f_z: int = -1
    """Regions that may be lost without losing a write or the service. -1: one where there are three regions or more,
    else none. With 0 a region decides by itself what concerns its keys, which stand still while it is away."""
    zones: int = 0
    """Where no member says in which zone or region it stands: deal the members into so many, in turn. 0: each of them
    is a region of its own."""
    master: str = ""
    """The region whose replicas lead the master's log while they are up. Empty: that of the first member."""
    local_master: bool = False
    """With ``f_z = 0``: the master's region decides the master's log by itself, too. What that log decides is then as
    near as that region, and stands still while it is away."""
    begin_at_master: bool = False
    """``vpaxos``: keys begin in the master's region, not in one by their hash. Those of ``wankeeper`` always begin with
    the master."""
    policy: str = "consecutive"
    """When a key moves: ``immediate``, ``consecutive``, ``majority`` or ``average``."""
    steal_after: int = 3
    """``consecutive``: accesses in a row from one region after which it gets the key."""
    steal_window: int = 16
    """``majority``: so many accesses are counted before it is decided who gets the key. ``average``: how many of the
    last accesses have a say."""
    steal_rest_s: float = 0.5
    """A key that has moved stays for so long: the hysteresis against duelling regions."""


class RegionMajorities(Quorums):
    """Majorities of so many regions. Any two majorities of a region meet, and so do quorums that share a region."""

    def __init__(
        self,
        members: Iterable[ReplicaId],
        regions: Sequence[Collection[ReplicaId]],
        *,
        q1_regions: int,
        q2_regions: int,
    ) -> None:
        """``regions``: those that count, which need not hold all members. Raises `ConfigurationError`."""
        super().__init__(members)
        self._regions = [frozenset(region) for region in regions]
        self._majorities = sorted(len(region) // 2 + 1 for region in regions)
        self._q1, self._q2 = q1_regions, q2_regions
        if not (0 < q1_regions <= len(regions) and 0 < q2_regions <= len(regions) < q1_regions + q2_regions):
            raise ConfigurationError(
                f"regions: quorums in {q1_regions} and in {q2_regions} of {len(regions)} regions need not intersect"
            )

    def _held(self, acks: AbstractSet[ReplicaId]) -> int:
        return sum(2 * len(acks & region) > len(region) for region in self._regions)

    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._held(acks) >= self._q1

    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._held(acks) >= self._q2

    @property
    def phase1_size(self) -> int:
        return sum(self._majorities[: self._q1])

    @property
    def phase2_size(self) -> int:
        return sum(self._majorities[: self._q2])


def regions_of(configuration: Configuration, options: PlacementOptions) -> dict[str, list[ReplicaId]]:
    """The members of each region, in the order of the regions' logs. Raises `ConfigurationError`."""
    rows: dict[str, list[ReplicaId]] = {}
    for replica, region in sorted(zones_of(configuration, options).items()):
        rows.setdefault(region, []).append(replica)
    return {region: rows[region] for region in sorted(rows)}


def parse_options(configuration: Configuration) -> PlacementOptions:
    """The options of any configuration. Raises `ConfigurationError`."""
    try:
        return msgspec.convert(configuration.options, PlacementOptions)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"protocol.options: {error}") from None


def _lost(regions: int, options: PlacementOptions) -> int:
    return options.f_z if options.f_z >= 0 else int(regions >= 3)


def survives_region_loss(configuration: Configuration, options: PlacementOptions) -> bool:
    """Does every log outlive the loss of a region?"""
    return _lost(len(regions_of(configuration, options)), options) > 0


def quorums_of(configuration: Configuration, options: PlacementOptions) -> Quorums:
    """What may be counted on in any log: the smallest quorums that there are. Raises `ConfigurationError`."""
    rows = list(regions_of(configuration, options).values())
    lost = _lost(len(rows), options)
    if len(rows) < 2 * lost + 1:
        raise ConfigurationError(
            f"protocol.options.f_z: losing {lost} regions needs {2 * lost + 1} regions or more; there are {len(rows)}"
        )
    return checked(RegionMajorities(configuration.replicas, rows, q1_regions=len(rows) - lost, q2_regions=lost + 1))


def quorums_by_log(configuration: Configuration, options: PlacementOptions) -> list[Quorums]:
    """Those of the master's log, then of each region's. Raises `ConfigurationError`."""
    common = quorums_of(configuration, options)
    rows = list(regions_of(configuration, options).values())
    if _lost(len(rows), options):
        return [common] * (1 + len(rows))
    replicas = configuration.replicas
    alone = [checked(RegionMajorities(replicas, [row], q1_regions=1, q2_regions=1)) for row in rows]
    master = master_log(configuration, options) - 1
    return [alone[master] if options.local_master else Majority(replicas), *alone]


def master_log(configuration: Configuration, options: PlacementOptions) -> int:
    """The log of the region that the master is at home in."""
    regions = regions_of(configuration, options)
    first = regions[options.master][0] if options.master in regions else configuration.replicas[0]
    return next(log for log, members in enumerate(regions.values(), 1) if first in members)


def homes_by_log(configuration: Configuration, options: PlacementOptions) -> list[tuple[ReplicaId, ...]]:
    """Who is to lead each log: the master's, then each region's."""
    regions = regions_of(configuration, options)
    first = list(regions.values())[master_log(configuration, options) - 1]
    others = [replica for replica in configuration.replicas if replica not in first]
    return [(*first, *others), *map(tuple, regions.values())]


def validate(configuration: Configuration, options: PlacementOptions) -> None:
    """Raises `ConfigurationError` naming the option."""
    validate_log_options(options)
    if options.f_z < -1:
        raise ConfigurationError("protocol.options.f_z: must be 0 or more, or -1 for the default")
    if options.policy not in POLICIES:
        raise ConfigurationError(
            f"protocol.options.policy: {options.policy!r} is none of {', '.join(sorted(POLICIES))}"
        )
    for name in ("steal_after", "steal_window"):
        if getattr(options, name) < 1:
            raise ConfigurationError(f"protocol.options.{name}: must be at least 1")
    if not 0 <= options.steal_rest_s < 3600:
        raise ConfigurationError("protocol.options.steal_rest_s: must be 0 or more and below 3600 seconds")
    regions = regions_of(configuration, options)
    if options.master and options.master not in regions:
        raise ConfigurationError(
            f"protocol.options.master: there is no region {options.master!r} (there are: {', '.join(regions)})"
        )
    if options.local_master and survives_region_loss(configuration, options):
        raise ConfigurationError("protocol.options.local_master: needs f_z = 0; else no region decides by itself")
    quorums_by_log(configuration, options)
