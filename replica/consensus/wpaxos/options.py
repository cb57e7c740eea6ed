"""WPaxos's options, their validation, and the zones and grid quorums that they define."""

from __future__ import annotations

from typing import Protocol

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, Options, ReplicaId
from replica.consensus.option_checks import options_of, require_chunk_size, require_durations, require_positive
from replica.consensus.options import COMMAND_BYTES_MAX, FRAME_BYTES_MAX
from replica.consensus.quorums import Grid, Quorums, checked

from .policies import POLICIES


class WPaxosOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of WPaxos. The default timeouts suit one machine or a LAN; raise them on a WAN."""

    f_z: int = -1
    """Number of zones that may fail. -1: one if there are at least three zones, else none."""
    f_n: int = -1
    """Number of replicas that may fail in each zone. -1: the maximum, ``(l - 1) // 2`` of ``l``."""
    zones: int = 0
    """If no member has a zone or region, assign the members round-robin to this many zones. 0: one per member."""
    policy: str = "consecutive"
    """The migration policy: ``immediate``, ``consecutive``, ``majority`` or ``average``."""
    steal_after: int = 3
    """For ``consecutive``: the number of consecutive accesses from another zone that moves an object there."""
    steal_window: int = 16
    """For ``majority``: the accesses counted per decision. For ``average``: the span of the moving average."""
    steal_rest_s: float = 0.5
    """Time after a move in which an object is not offered: hysteresis against duelling zones."""
    heartbeat_s: float = 0.05
    """Interval between heartbeats, and between checks for overdue work."""
    suspicion_timeout_s: float = 0.8
    """A peer whose link has been down in either direction for this long is suspected; its objects may be stolen."""
    retransmit_s: float = 0.25
    """Retransmission interval for unanswered requests."""
    batch_max: int = 4096
    """Maximum operations in one slot. A command is never split."""
    batch_bytes_max: int = 1 << 20
    """Maximum bytes in one slot. A larger command gets a slot of its own."""
    window_slots: int = 64
    """Maximum number of proposed, undecided slots per object."""
    window_bytes_max: int = 64 << 20
    """Maximum bytes of proposed, undecided values over all of a replica's objects."""
    queue_max: int = 16384
    """Maximum pending operations of a replica's own clients; more are rejected as overload. The same limit applies
    separately to forwarded ones.
    """
    queue_bytes_max: int = 64 << 20
    """Maximum bytes of pending commands of a replica's own clients."""
    chunk_bytes_max: int = 1 << 20
    """Approximate maximum bytes of values in one message. A single value is never split."""
    handover: int = 0
    """Set to 1 by the first reconfiguration. Releases without state handover reject this option, and so refuse to serve
    in the new epoch.
    """


class ZoneOptions(Protocol):
    """The options for zones and migration that WPaxos shares with `replica.consensus.placement`."""

    @property
    def zones(self) -> int: ...
    @property
    def policy(self) -> str: ...
    @property
    def steal_rest_s(self) -> float: ...


def zones_of(configuration: Configuration, options: ZoneOptions) -> dict[ReplicaId, str]:
    """Return each member's zone, or its region if it has no zone. Raises `ConfigurationError`."""
    members = sorted(configuration.members, key=lambda member: member.replica)
    named = {member.replica: member.zone or member.region for member in members}
    if any(named.values()):
        for replica, zone in named.items():
            if not zone:
                raise ConfigurationError(
                    f"members: replica {replica} has neither a zone nor a region, which others have; give it one"
                )
        if options.zones:
            raise ConfigurationError("protocol.options.zones: the members already have zones; leave it out")
        return named
    if not 0 <= options.zones <= len(members):
        raise ConfigurationError(
            f"protocol.options.zones: {options.zones} zones cannot share {len(members)} members; "
            f"give 1 to {len(members)}, or 0 for one each"
        )
    count = options.zones or len(members)
    return {member.replica: f"zone {index % count + 1}" for index, member in enumerate(members)}


def quorums_of(configuration: Configuration, options: WPaxosOptions) -> Quorums:
    """Return the grid quorums over the zones. Raises `ConfigurationError`, also if they might not intersect."""
    rows: dict[str, list[ReplicaId]] = {}
    for replica, zone in zones_of(configuration, options).items():
        rows.setdefault(zone, []).append(replica)
    sizes = {len(row) for row in rows.values()}
    if len(sizes) != 1:
        counts = ", ".join(f"{zone!r} has {len(rows[zone])}" for zone in sorted(rows))
        raise ConfigurationError(
            f"members: zones must have the same number of members, or quorums that are counted by zone can miss each "
            f"other ({counts})"
        )
    (size,) = sizes
    f_z = options.f_z if options.f_z >= 0 else (1 if len(rows) >= 3 else 0)
    f_n = options.f_n if options.f_n >= 0 else (size - 1) // 2
    if size < 2 * f_n + 1:
        raise ConfigurationError(
            f"protocol.options.f_n: {f_n} failures in a zone need zones of {2 * f_n + 1} members or more; "
            f"they have {size}"
        )
    if len(rows) < 2 * f_z + 1:
        raise ConfigurationError(
            f"protocol.options.f_z: losing {f_z} zones needs {2 * f_z + 1} zones or more; there are {len(rows)}"
        )
    return checked(Grid.tolerant([rows[zone] for zone in sorted(rows)], zone_failures=f_z, member_failures=f_n))


def parse_quorums(configuration: Configuration) -> Quorums:
    """Return the quorums that a configuration's own options define. Raises `ConfigurationError`."""
    return quorums_of(configuration, options_of(configuration, WPaxosOptions))


def refit_options(before: Configuration, after: Configuration, chosen: frozenset[str]) -> Options:
    """Return the options for new members, with ``handover`` set."""
    return {**after.options, "handover": 1}


def validate_policy(options: ZoneOptions) -> None:
    """Check the migration options. Raises `ConfigurationError` naming the option."""
    if options.policy not in POLICIES:
        raise ConfigurationError(
            f"protocol.options.policy: {options.policy!r} is none of {', '.join(sorted(POLICIES))}"
        )
    require_positive(options, "steal_after", "steal_window")
    if not 0 <= options.steal_rest_s < 3600:
        raise ConfigurationError("protocol.options.steal_rest_s: must be 0 or more and below 3600 seconds")


def validate(configuration: Configuration, options: WPaxosOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    for name in ("f_z", "f_n"):
        if getattr(options, name) < -1:
            raise ConfigurationError(f"protocol.options.{name}: must be 0 or more, or -1 for the default")
    validate_policy(options)
    if options.handover not in {0, 1}:
        raise ConfigurationError(f"protocol.options.handover: {options.handover} is neither 0 nor 1; leave it out")
    require_durations(options, "heartbeat_s", "suspicion_timeout_s", "retransmit_s")
    if options.suspicion_timeout_s < 2 * options.heartbeat_s:
        raise ConfigurationError(
            "protocol.options.suspicion_timeout_s: must be at least two heartbeats, or one lost heartbeat triggers it"
        )
    require_positive(
        options, "batch_max", "batch_bytes_max", "window_slots", "window_bytes_max", "queue_max", "queue_bytes_max"
    )
    if options.batch_bytes_max > COMMAND_BYTES_MAX:
        raise ConfigurationError(
            f"protocol.options.batch_bytes_max: must be at most {COMMAND_BYTES_MAX}, or a slot exceeds a frame"
        )
    require_chunk_size(options.chunk_bytes_max, FRAME_BYTES_MAX - COMMAND_BYTES_MAX)
    quorums_of(configuration, options)
