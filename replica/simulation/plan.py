"""What is going to go wrong in a run: drawn from the seed before the run begins, as plain data.

*Swarm testing*: which kinds of fault take part, how often, and how the machines and the network behave is drawn anew
for each seed. A run with everything at once hides what a run with one kind brings out. Because a plan is data, a
failing run can be repeated with faults taken out of it.
"""

from __future__ import annotations

import random
from typing import Any, Final

import msgspec

from replica.consensus.interface import Options, ProtocolSpec
from replica.kv.sessions import SESSIONS_MAX
from replica.simulation.environment.network import LinkProfile
from replica.simulation.faults.scenarios import ANY, LEADER, SCENARIOS, Fault, draw_fault, expired_lease, log_uniform
from replica.simulation.server.profile import HostProfile
from replica.simulation.workload.client import ClientProfile

SURVIVABLE_PARTITIONS: Final = ("isolate", "deaf", "mute", "chain", "hub", "one link", "one direction")
"""Partitions that leave some replica in touch with a majority: a cluster has to make progress under them, and must not
keep changing its leader."""

VARIANTS: Final = {"multipaxos": ("fpaxos", "multipaxos"), "raft": ("multipaxos", "raft", "raft")}
"""Where a cluster may be moved to without leaving what its witness understands."""

FAULTS_MIN: Final = 6
"""Faults that a plan holds at least; some of them may find nobody to strike."""

OUTSTANDING_MAX: Final = 24
"""Operations that a client has outstanding at most: all of them are lost to it when it gives its session up."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """A run, before it happens."""

    seed: int
    unit_s: float
    """The protocol's election timeout: what all durations are relative to."""
    chaos_s: float
    options: Options
    links: LinkProfile
    client_links: LinkProfile
    hosts: tuple[HostProfile, ...]
    """Drawn from in the order in which hosts come into being, again from the first when they are used up."""
    clock_rates: tuple[float, ...]
    clients: tuple[ClientProfile, ...]
    faults: tuple[Fault, ...]
    demand: int = 10
    """Operations that every client has to complete once everything is healed."""
    sessions_max: int = SESSIONS_MAX
    """Sessions that the cluster keeps open."""
    spread: float = 0.0
    """How unlike the links are: the delays of each are multiplied by a factor between ``e**-spread`` and ``e**spread``.
    """
    rivals: float = 0.0
    """How often a second operator wants something else whenever a member is replaced."""
    protocols: tuple[str, ...] = ()
    """Protocols to which a change of members may move the cluster as well."""
    endurance: str = ""
    """A partition of `SURVIVABLE_PARTITIONS` under which the healed cluster has to prove itself; empty for none."""


class FaultProfile(msgspec.Struct, frozen=True, kw_only=True):
    """Which kinds of fault may be drawn."""

    network: bool = True
    partitions: bool = True
    crashes: bool = True
    disks: bool = True
    flips: bool = True
    """Bits of the state that flip, where disks may fail at all."""
    losses: bool = True
    """Records that rot, disks that are wiped or go back: replicas that never come back."""
    clocks: bool = True
    endurance: bool = True
    """Partitions under which a healed cluster has to make progress: for protocols whose leader can be replaced."""
    changes: bool = True
    """Replacement of members, snapshots on demand, changes of leader."""


PROFILES: Final = {
    "none": FaultProfile(
        network=False,
        partitions=False,
        crashes=False,
        disks=False,
        losses=False,
        clocks=False,
        changes=False,
        endurance=False,
    ),
    "network": FaultProfile(crashes=False, disks=False, losses=False, clocks=False, changes=False),
    "crashes": FaultProfile(
        network=False, partitions=False, losses=False, clocks=False, changes=False, endurance=False
    ),
    # Everything but lost disks and lasting partitions, which a protocol with one fixed leader cannot outlive.
    "recoverable": FaultProfile(losses=False, endurance=False),
    "all": FaultProfile(),
}

_OPTION_SWARM: Final[dict[str, tuple[Any, ...]]] = {
    "batch_max": (1, 1, 4, 64, 4096),
    "window_slots": (1, 3, 16, 1024, 1024),
    "tail_slots": (0, 2, 10, 50),
    "chunk_bytes_max": (1, 100, 1000, 1 << 20),
    "queue_max": (16, 16384, 16384),
}
"""Values that are tried for options of these names, where a protocol has them: bounds so low that they are met."""

_PROTOCOL_SWARM: Final[dict[str, dict[str, tuple[Any, ...]]]] = {
    "chain": {"passing_max": (4, 16, 1024)},
    "craq": {"passing_max": (4, 16, 1024)},
    "epaxos": {
        "window_instances": (4, 16, 128, 128),  # one at a time, of one operation each, is less than is asked for
        "tail_instances": (1, 2, 10, 50, 4096),
        "tail_bytes_max": (0, 1000, 64 << 20, 64 << 20),
        "recovery_s": (0.05, 0.2, 0.5, 0.5, 1.0),
    },
    # Every operation is decided twice, in two of several logs: one at a time, and one a message where a replica is
    # behind, is less than is asked for.
    "sdpaxos": {"chunk_bytes_max": (100, 1000, 1 << 20), "window_slots": (16, 1024, 1024)},
    # As for EPaxos. Keys take a slot each here, and one log may have most of them.
    "kpaxos": {"window_slots": (4, 16, 1024)},
    "vpaxos": {"window_slots": (4, 16, 1024)},
    "wankeeper": {"window_slots": (4, 16, 1024)},
}
"""By the name of a protocol, the same for options with names or bounds of its own. They are drawn apart, so that what
else a seed stands for is the same with them and without."""


def election_timeout_of(spec: ProtocolSpec, options: Options) -> float:
    """The election timeout of a protocol, in seconds, or one second for a protocol that names none."""
    names = ("election_timeout_max_s", "election_timeout_s")
    defaults = {field.name: field.default for field in msgspec.structs.fields(spec.options)}
    for name in names:
        if name in options:
            return float(options[name])
        if name in defaults:
            return float(defaults[name])
    return 1.0


def draw_plan(
    draw: random.Random,
    seed: int,
    spec: ProtocolSpec,
    replicas: int,
    faults: FaultProfile,
    *,
    options: Options | None = None,
    operations: int = 500,
) -> Plan:
    """The plan of a seed. ``operations`` is how many the clients issue together during the chaos."""
    chosen: Options = dict(options or {})
    known = set(spec.options.__struct_fields__)
    for name, values in _OPTION_SWARM.items():
        value = draw.choice(values)
        if name in known and name not in chosen:
            chosen[name] = value
    apart = random.Random(f"{seed}/options of {spec.name}")
    for name, values in _PROTOCOL_SWARM.get(spec.name, {}).items():
        value = apart.choice(values)
        if name in known and name not in (options or {}):
            chosen[name] = value
    unit = election_timeout_of(spec, chosen)
    chaos = unit * draw.uniform(8.0, 18.0)
    clients = _clients(draw, unit, chaos, operations)
    calm = not (faults.disks or faults.network)
    plan = Plan(
        seed=seed,
        unit_s=unit,
        chaos_s=chaos,
        options=chosen,
        links=_links(draw, unit, faults),
        client_links=LinkProfile(
            delay_s=0.0001 * unit,
            jitter_s=log_uniform(draw, 0.0001, 0.01) * unit,
            loss=0.0 if calm else draw.choice((0.0, 0.0, 0.02)),
        ),
        hosts=tuple(_host(draw, unit, faults) for _ in range(replicas)),
        clock_rates=tuple(
            draw.choice((1.0, 1.0, draw.uniform(0.9, 1.1), draw.uniform(0.6, 1.6))) if faults.clocks else 1.0
            for _ in range(replicas)
        ),
        clients=clients,
        faults=_faults(draw, unit, chaos, spec, faults),
        demand=draw.randrange(5, 15),
        sessions_max=draw.choice((SESSIONS_MAX, SESSIONS_MAX, SESSIONS_MAX, 4, 8)),
        spread=draw.choice((0.0, 0.0, 1.0, 2.0)) if faults.network else 0.0,
        rivals=draw.choice((0.0, 0.5)),
        protocols=draw.choice(((), VARIANTS.get(spec.name, ()))),
        endurance=draw.choice(SURVIVABLE_PARTITIONS) if faults.endurance and draw.random() < 0.3 else "",
    )
    if faults.disks and faults.flips and not spec.capabilities.registers:
        plan = msgspec.structs.replace(plan, faults=_with_flips(plan.faults, seed, unit, chaos))
    if faults.losses:
        plan = msgspec.structs.replace(plan, faults=_with_rollback(plan.faults, seed, unit, chaos))
    if faults.changes and spec.capabilities.reconfiguration and not spec.capabilities.total_order:
        plan = msgspec.structs.replace(plan, faults=_with_changes(plan.faults, seed, unit, chaos))
    if chosen.get("lease_s") and faults.partitions and faults.crashes:
        plan = msgspec.structs.replace(plan, faults=_with_leases(plan.faults, seed, unit, chaos))
    return plan


def _with_flips(faults: tuple[Fault, ...], seed: int, unit: float, chaos: float) -> tuple[Fault, ...]:
    """In half of the plans bits of the state flip; drawn apart, as are leases. A replica that is down for ``seconds``
    meanwhile has no memory of what was there."""
    draw = random.Random(f"{seed}/flips")
    if draw.random() < 0.5:
        return faults
    flips = [
        Fault(
            at=draw.uniform(0.1, 0.95) * chaos,
            kind="flip",
            target=draw.choice((LEADER, ANY)),
            seconds=unit * draw.choice((0.0, 0.05, 0.3)),
        )
        for _ in range(draw.randrange(1, 5))
    ]
    return tuple(sorted((*faults, *flips), key=lambda fault: fault.at))


def _with_rollback(faults: tuple[Fault, ...], seed: int, unit: float, chaos: float) -> tuple[Fault, ...]:
    """In half of the plans a disk goes back, to what it was ``seconds`` before; drawn apart, as are leases."""
    draw = random.Random(f"{seed}/rollback")
    if draw.random() < 0.5:
        return faults
    lasts = unit * draw.uniform(1.0, 3.0)
    # After that share of the time some miss what the others decide, who are gone when the disk is back.
    missed = draw.choice((0.0, draw.uniform(0.5, 0.9), draw.uniform(0.5, 0.9)))
    at = draw.uniform(0.1, 0.7) * chaos
    back = Fault(at=at, kind="go back", target=draw.choice((LEADER, ANY, ANY)), seconds=lasts, number=missed)
    return tuple(sorted((*faults, back), key=lambda fault: fault.at))


def _with_changes(faults: tuple[Fault, ...], seed: int, unit: float, chaos: float) -> tuple[Fault, ...]:
    """Members are replaced, at most twice, where there is no one order; drawn apart, as are leases."""
    draw = random.Random(f"{seed}/members")
    more = [draw_fault(draw, "replace", unit, chaos) for _ in range(draw.randrange(3))]
    return tuple(sorted((*faults, *more), key=lambda fault: fault.at))


def _with_leases(faults: tuple[Fault, ...], seed: int, unit: float, chaos: float) -> tuple[Fault, ...]:
    """What leases have to be tried with besides; drawn apart, so that the rest of a plan is the same without."""
    draw = random.Random(f"{seed}/leases")
    more = [fault for _ in range(2) for fault in expired_lease(draw, unit, draw.uniform(0.1, 0.8) * chaos)]
    return tuple(sorted((*faults, *more), key=lambda fault: fault.at))


def _links(draw: random.Random, unit: float, faults: FaultProfile) -> LinkProfile:
    if not faults.network:
        return LinkProfile(delay_s=0.0005 * unit, jitter_s=0.0005 * unit)
    return LinkProfile(
        delay_s=log_uniform(draw, 0.0002, 0.02) * unit,
        jitter_s=log_uniform(draw, 0.0001, 0.02) * unit,
        tail=draw.choice((0.0, 0.0, 0.01, 0.05)),
        tail_s=log_uniform(draw, 0.05, 2.0) * unit,
        loss=draw.choice((0.0, 0.0, 0.01, 0.05, 0.15)),
        duplication=draw.choice((0.0, 0.0, 0.02, 0.2)),
        reordering=draw.choice((0.0, 0.0, 0.05, 0.5, 1.0)),
    )


def _host(draw: random.Random, unit: float, faults: FaultProfile) -> HostProfile:
    slow = faults.disks
    return HostProfile(
        sync_mode=draw.choice(("inline", "thread")),
        sync_s=log_uniform(draw, 0.0002, 0.01 if slow else 0.001) * unit,
        sync_jitter_s=log_uniform(draw, 0.0001, 0.01 if slow else 0.001) * unit,
        sync_tail=draw.choice((0.0, 0.0, 0.01, 0.1)) if slow else 0.0,
        sync_tail_s=log_uniform(draw, 0.02, 1.0) * unit,
        sync_max_s=2.0 * unit,
        iteration_s=log_uniform(draw, 0.00001, 0.002) * unit,
        iteration_tail=draw.choice((0.0, 0.0, 0.02)),
        iteration_tail_s=log_uniform(draw, 0.01, 0.3) * unit,
        apply_first=draw.random() < 0.5,
        frames=draw.random() < 0.7,
        snapshot_every=int(log_uniform(draw, 8, 400)),
        snapshot_s=log_uniform(draw, 0.001, 0.3) * unit,
        state_commit_every=int(log_uniform(draw, 1, 100)),
        boot_s=log_uniform(draw, 0.001, 0.3) * unit,
        adversarial=draw.random() < 0.3,
        handshake_s=0.1 * unit,
        fetch_timeout_s=1.0 * unit,
        check_every=4,
    )


def _clients(draw: random.Random, unit: float, chaos: float, operations: int) -> tuple[ClientProfile, ...]:
    number = draw.randrange(3, 8)
    each = -(-operations // number)
    run = draw.choice((1, 2, 4, 8))
    index = draw.choice((0.0, 0.15, 0.4))
    think = 0.7 * chaos / max(1.0, each / ((1 + run) / 2 * (1 - index) + index))
    keys = draw.choice((2, 6, 12, 40))
    return tuple(
        ClientProfile(
            operations=each,
            window=min(draw.choice((1, 2, 4, 16)), max(1, OUTSTANDING_MAX // run)),
            batch_operations=run,
            think_s=think * draw.choice((0.0, 0.8, 1.0)),
            attempt_s=unit * draw.uniform(0.2, 1.0),
            backoff_s=unit * log_uniform(draw, 0.005, 0.1),
            give_up_s=unit * draw.choice((4.0, 8.0, 100.0)),
            keys=keys,
            read_index=index,
            stale=draw.choice((0.0, 0.05)),
            accept_refusal=draw.choice((0.0, 0.3, 1.0)),
        )
        for _ in range(number)
    )


def _faults(
    draw: random.Random, unit: float, chaos: float, spec: ProtocolSpec, profile: FaultProfile
) -> tuple[Fault, ...]:
    kinds: dict[str, float] = {}
    if profile.crashes:
        kinds |= {"crash": 6.0, "power cut": 0.7, "pause": 3.0, "shut down": 1.0, "rolling restart": 0.4}
    if profile.partitions:
        kinds |= {"partition": 6.0, "reset": 3.0, "slow link": 1.5}
    if profile.disks:
        kinds |= {"slow disk": 1.5, "failed sync": 1.0}
    if profile.losses:
        kinds |= {"corrupt": 0.5, "wipe": 0.5}
    if profile.clocks:
        kinds |= {"clock jump": 1.5, "clock rate": 1.0}
    if profile.changes:
        kinds |= {"snapshot": 1.0, "yield": 1.0, "client crash": 1.0, "client move": 1.5}
        if spec.capabilities.reconfiguration and spec.capabilities.total_order:
            kinds |= {"replace": 1.0}
    if not kinds:
        return ()
    taken = [kind for kind in kinds if draw.random() < 0.65]
    intensity = log_uniform(draw, 0.4, 2.0)
    faults: list[Fault] = []
    for kind in taken:
        mean = kinds[kind] * intensity
        number = sum(draw.random() < mean / 12 for _ in range(12)) if mean < 12 else int(mean)
        faults.extend(draw_fault(draw, kind, unit, chaos) for _ in range(number))
    while len(faults) < FAULTS_MIN:
        faults.append(draw_fault(draw, draw.choice(sorted(kinds)), unit, chaos))
    if profile.partitions and profile.crashes and draw.random() < 0.6:
        for _ in range(draw.randrange(1, 4)):
            faults.extend(SCENARIOS[draw.randrange(len(SCENARIOS))](draw, unit, draw.uniform(0.05, 0.8) * chaos))
    if not profile.clocks:
        faults = [fault for fault in faults if not fault.kind.startswith("clock")]
    faults.sort(key=lambda fault: fault.at)
    return tuple(fault for fault in faults if fault.at < chaos)
