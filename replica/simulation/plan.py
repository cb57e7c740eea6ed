"""Simulation plans: the faults, hardware profiles and workload of one run, generated from its seed as plain data.

This is *swarm testing*: each seed draws its own subset of fault kinds, their rates, and the behaviour of hosts and
links, because a run with every fault at once hides bugs that one kind alone exposes. Since a plan is data, a failing
run can be repeated with some of its faults removed.
"""

from __future__ import annotations

import math
import random
from hashlib import blake2b
from typing import Final

import msgspec

from replica.consensus.interface import Configuration, Member, Options, ProtocolSpec, ReplicaId, parse_options
from replica.consensus.registry import find_protocol
from replica.consensus.simulation_spec import COMMON_VALUES, FINE_VALUES
from replica.consensus.switching import why_not_switchable
from replica.kv.sessions import RAISED_LIMITS, SESSIONS_MAX, SessionLimits
from replica.simulation.declarations import (
    declaration_of,
    draw_options,
    drift_bound,
    election_timeout,
    extreme_rates,
    is_weakened,
)
from replica.simulation.environment.network import LinkProfile
from replica.simulation.faults.emphasis import draw_named
from replica.simulation.faults.moves import MOVE_KINDS, draw_moves
from replica.simulation.faults.scenarios import (
    ANY,
    LEADER,
    SCENARIOS,
    Fault,
    draw_fault,
    expired_lease,
    log_uniform,
)
from replica.simulation.faults.switches import draw_switches
from replica.simulation.search.schedule import SearchPlan
from replica.simulation.server.profile import HostProfile
from replica.simulation.workload.client import OUTSTANDING_MAX, ClientProfile

SURVIVABLE_PARTITIONS: Final = ("isolate", "deaf", "mute", "chain", "hub", "one link", "one direction")
"""Partitions that leave some replica connected to a majority. Under them a cluster must make progress and keep a stable
leader.
"""

ALIAS: Final = "tested"
"""The name under which a protocol with a `SimulationSpec` runs. Messages and records contain the name, so with its own
a renamed copy would run differently.
"""

FAULTS_MIN: Final = 6
"""Minimum number of faults in a plan. Some may find no target."""

BACKGROUND_SHARE: Final = 0.15
"""Share of the randomly timed faults that a plan with moves keeps."""

SLOW_LINKS_SHARE: Final = 0.3

SEARCH_ACTIONS: Final = 18
"""The budget of the schedule search, for each client operation. It takes about half of a run's CPU time."""

SHORT_SEARCH_ACTIONS: Final = 5
"""The same for the shorter runs without lasting faults."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that determines a run, apart from the protocol."""

    seed: int
    unit_s: float
    """The protocol's election timeout. All other durations are drawn relative to it."""
    chaos_s: float
    options: Options
    links: LinkProfile
    client_links: LinkProfile
    hosts: tuple[HostProfile, ...]
    """Assigned to hosts in order of creation, cyclically."""
    clock_rates: tuple[float, ...]
    clients: tuple[ClientProfile, ...]
    faults: tuple[Fault, ...]
    demand: int = 10
    """Operations that every client must complete after healing."""
    sessions_max: int = SESSIONS_MAX
    """Maximum number of open client sessions."""
    raise_level_at: float | None = None
    """When the operator raises the replicated feature level of a protocol with a total order; None for never."""
    raised_limits: SessionLimits = RAISED_LIMITS
    """The limits of the sessions from then on."""
    spread: float = 0.0
    """Each link's delays are multiplied by a random factor between ``e**-spread`` and ``e**spread``."""
    rivals: float = 0.0
    """Probability that a second operator requests a conflicting change when a member is replaced."""
    protocols: tuple[str, ...] = ()
    """Protocols that a reconfiguration may also switch to."""
    endurance: str = ""
    """One of `SURVIVABLE_PARTITIONS`, applied to the healed cluster as a liveness test; empty for none."""
    lasting_faults: bool = False
    """Whether a healthy quorum must make progress while the others stay sick (`replica.simulation.lasting_faults`)."""
    slow_links: bool = False
    """Whether the cluster must commit a large value on slow links (`replica.simulation.slow_links`)."""
    stale_messages: bool = False
    """Whether the run ends with messages of earlier ballots (`replica.simulation.faults.stale_messages`)."""
    transfers: bool = True
    """Whether that phase may depose a leader by a leadership transfer, and not only by a partition."""
    hints: bool = False
    """Whether connections are refused (`replica.simulation.faults.refusals`), and member changes name candidates."""
    regions: tuple[str, ...] = ()
    """Assigned to members by id, cyclically. They do not affect the links."""
    replicas: int = 0
    """The number of replicas for which it was drawn; 0 in the plans of 0.6.0 and earlier."""
    search: SearchPlan | None = None
    """The schedule search that follows the run (`replica.simulation.search`); None for none."""
    alias: str = ""
    """The name of the protocol under test in configurations and switches; empty for its own."""

    def name_of(self, spec: ProtocolSpec) -> str:
        """Return the name under which the protocol under test runs."""
        return self.alias or spec.name

    def member(self, replica: ReplicaId) -> Member:
        """Return the member with an id, in its region."""
        regions = self.regions or ("",)
        return Member(replica, region=regions[(replica - 1) % len(regions)])

    def first_configuration(self, spec: ProtocolSpec, replicas: int) -> Configuration:
        """Return the configuration with which a cluster starts."""
        return Configuration(1, tuple(map(self.member, range(1, replicas + 1))), self.name_of(spec), self.options)

    def fault_digest(self) -> str:
        """Return a digest of the faults, links and clock rates, which saving and loading the plan preserves."""
        links = self.links  # the fields are named, so that a new one does not change the digests of saved plans
        numbers = (links.delay_s, links.jitter_s, links.tail, links.loss, links.duplication, links.reordering)
        faults = [(float(fault.at), fault.kind, fault.target, fault.detail) for fault in self.faults]
        text = repr((faults, [float(number) for number in (*numbers, *self.clock_rates)]))
        return blake2b(text.encode(), digest_size=8).hexdigest()

    def contradicted_by(self, spec: ProtocolSpec, options: Options) -> list[str]:
        """Return the options that differ from the plan's. They cannot replace those, which its timing was drawn for."""
        own = parse_options(spec, self.options) if options else None
        return [name for name, value in options.items() if parse_options(spec, {**self.options, name: value}) != own]


class FaultProfile(msgspec.Struct, frozen=True, kw_only=True):
    """The kinds of fault that a plan may contain."""

    network: bool = True
    partitions: bool = True
    crashes: bool = True
    disks: bool = True
    flips: bool = True
    """Bit flips in the state. Requires ``disks``."""
    losses: bool = True
    """Permanent loss of a replica: corrupt log records, wiped disks and rolled-back disks."""
    clocks: bool = True
    endurance: bool = True
    """Lasting partitions under which the healed cluster must make progress. Requires a replaceable leader."""
    changes: bool = True
    """Member replacement, forced snapshots and leadership transfer."""
    switches: float = 0.25
    """Share of the plans with protocol switches, if the protocol can switch. Requires ``changes``."""
    raised_level: float = 0.0
    """Share of the plans in which the feature level rises, from few sessions to a few more that keep few results."""
    moves: float = 0.6
    """Share of the plans in which moves (`replica.simulation.faults.moves`) replace most of the randomly timed faults.
    Requires ``partitions`` and ``crashes``.
    """
    emphasis: tuple[str, ...] = ()
    """Scenarios or kinds of fault (`replica.simulation.faults.emphasis`) that every plan also gets, one after the
    other. They provoke a bug that random plans reach only rarely.
    """
    slow_links: bool = False
    """Every plan ends with a large value on slow links. Otherwise `SLOW_LINKS_SHARE` of the plans do, with ``network``
    and ``endurance``, if the protocol declares `SimulationSpec.slow_links`.
    """
    hints: bool = False
    """Replicas get true and false hints about who is dead, and who should lead a new epoch."""
    stale_messages: float = 0.2
    """Share of the plans that end with messages of earlier ballots. Requires ``network`` and ``partitions``."""
    search: bool = True
    """The schedule search, for a linearizable protocol. Requires ``network`` and ``partitions``."""

    def fitted_to(self, spec: ProtocolSpec) -> FaultProfile:
        """Return the profile without the faults that the protocol declares that it cannot survive."""
        fixed_leader = declaration_of(spec).fixed_leader
        return msgspec.structs.replace(self, losses=False, endurance=False) if fixed_leader else self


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
    # Everything but lost disks and lasting partitions, which a protocol with one fixed leader cannot survive.
    "recoverable": FaultProfile(losses=False, endurance=False),
    "all": FaultProfile(),
    "switches": FaultProfile(switches=1.0),
    "slow-links": FaultProfile(slow_links=True),
    "hints": FaultProfile(hints=True),
    "sessions": FaultProfile(raised_level=1.0, moves=0.0),
}


def _has_slow_links(seed: int, spec: ProtocolSpec, faults: FaultProfile) -> bool:
    by_default = faults.network and faults.endurance and declaration_of(spec).slow_links
    return faults.slow_links or (by_default and random.Random(f"{seed}/slow").random() < SLOW_LINKS_SHARE)


def _has_stale_messages(seed: int, faults: FaultProfile) -> bool:
    return faults.network and faults.partitions and random.Random(f"{seed}/stale").random() < faults.stale_messages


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
    """Generate the plan for a seed. ``operations`` is the total that the clients issue during the fault phase."""
    fixed, faults, declared = options or {}, faults.fitted_to(spec), declaration_of(spec)
    chosen = draw_options(draw, spec, replicas, COMMON_VALUES, base={}, fixed=fixed)
    chosen = draw_options(random.Random(f"{seed}/options"), spec, replicas, declared.options, base=chosen, fixed=fixed)
    timeout = election_timeout(spec, chosen)
    alias = "" if spec.simulation is None else ALIAS
    may_switch = faults.switches and declared.successors and not why_not_switchable(spec)
    successors = (*declared.successors, alias) if may_switch else ()
    chaos = timeout * draw.uniform(8.0, 18.0)
    clients = _clients(draw, timeout, chaos, operations)
    scheduling = random.Random(f"{seed}/scheduling")
    reliable = not (faults.disks or faults.network)
    plan = Plan(
        seed=seed,
        unit_s=timeout,
        chaos_s=chaos,
        options=chosen,
        links=_links(draw, timeout, faults),
        client_links=LinkProfile(
            delay_s=0.0001 * timeout,
            jitter_s=log_uniform(draw, 0.0001, 0.01) * timeout,
            loss=0.0 if reliable else draw.choice((0.0, 0.0, 0.02)),
        ),
        hosts=tuple(_with_scheduling(scheduling, _host(draw, timeout, faults), timeout) for _ in range(replicas)),
        clock_rates=tuple(
            draw.choice((1.0, 1.0, draw.uniform(0.9, 1.1), draw.uniform(0.6, 1.6))) if faults.clocks else 1.0
            for _ in range(replicas)
        ),
        clients=clients,
        faults=_faults(draw, timeout, chaos, spec, faults),
        demand=draw.randrange(5, 15),
        sessions_max=draw.choice((SESSIONS_MAX, SESSIONS_MAX, SESSIONS_MAX, 4, 8)),
        spread=draw.choice((0.0, 0.0, 1.0, 2.0)) if faults.network else 0.0,
        rivals=draw.choice((0.0, 0.5)),
        protocols=draw.choice(((), successors)),
        endurance=draw.choice(SURVIVABLE_PARTITIONS) if faults.endurance and draw.random() < 0.3 else "",
        lasting_faults=faults.endurance and faults.disks,
        slow_links=_has_slow_links(seed, spec, faults),
        stale_messages=_has_stale_messages(seed, faults),
        transfers=faults.changes,
        hints=faults.hints,
        replicas=replicas,
        alias=alias,
    )
    plan = _with_extra_faults(plan, spec, faults, fixed)
    own = random.Random(f"{seed}/level")
    if spec.capabilities.total_order and own.random() < faults.raised_level:
        limits = SessionLimits(sessions_max=own.choice((5, 6)), results_bytes_max=own.choice((0, 50, 500)))
        plan = msgspec.structs.replace(
            plan, sessions_max=4, raise_level_at=own.uniform(0.0, 0.6) * chaos, raised_limits=limits
        )
    if is_weakened(spec, plan.options):
        plan = msgspec.structs.replace(plan, endurance="", lasting_faults=False, slow_links=faults.slow_links)
    return msgspec.structs.replace(plan, search=_plan_search(plan, spec, faults, operations, fixed))


def _plan_search(
    plan: Plan, spec: ProtocolSpec, faults: FaultProfile, operations: int, fixed: Options
) -> SearchPlan | None:
    if not (faults.search and faults.network and faults.partitions and spec.capabilities.linearizable):
        return None
    actions = SEARCH_ACTIONS if faults.endurance else SHORT_SEARCH_ACTIONS
    return SearchPlan(
        actions=actions * operations,
        varied=tuple(name for name in plan.options if name not in fixed) if spec.simulation else (),
        seals=faults.changes and not why_not_switchable(spec),
        crashes=faults.crashes and spec.capabilities.crash_recovery,
        clocks=faults.clocks,
        drawn_with=plan.fault_digest(),
    )


def _with_extra_faults(plan: Plan, spec: ProtocolSpec, faults: FaultProfile, fixed: Options) -> Plan:
    """Add the optional faults. Each kind has its own generator, so the rest is the same with or without it."""
    seed, timeout, chaos = plan.seed, plan.unit_s, plan.chaos_s
    extra: list[Fault] = []
    if faults.disks and faults.flips and not spec.capabilities.registers:
        extra += _draw_flips(random.Random(f"{seed}/flips"), timeout, chaos)
    if faults.losses:
        extra += _draw_rollback(random.Random(f"{seed}/rollback"), timeout, chaos)
    if faults.changes and spec.capabilities.reconfiguration and not spec.capabilities.total_order:
        own = random.Random(f"{seed}/members")
        extra += [draw_fault(own, "replace", timeout, chaos) for _ in range(own.randrange(3))]
    own = random.Random(f"{seed}/moves")
    is_disruptive = faults.partitions and faults.crashes
    if is_disruptive and own.random() < faults.moves:
        plan = _with_moves(own, plan, spec, faults, fixed)
        extra = [fault for fault in extra if own.random() < 2 * BACKGROUND_SHARE]
    elif is_disruptive and "lease" in spec.offers(parse_options(spec, plan.options)).reads:
        own = random.Random(f"{seed}/leases")
        extra += [fault for _ in range(2) for fault in expired_lease(own, timeout, own.uniform(0.1, 0.8) * chaos)]
    own = random.Random(f"{seed}/emphasis")
    for index, name in enumerate(faults.emphasis):
        share = (index + own.random() / 2) / len(faults.emphasis)
        extra += draw_named(own, name, timeout, chaos * (0.15 + 0.75 * share))
    plan = _with_faults(plan, extra)
    if faults.clocks and (drift := drift_bound(spec, plan.options)) is not None:
        plan = _with_bounded_drift(random.Random(f"{seed}/drift"), plan, drift)
    if faults.changes and not why_not_switchable(spec):
        plan = _with_faults(plan, _draw_switches(random.Random(f"{seed}/switches"), plan, spec, faults, fixed))
    return plan


def _with_faults(plan: Plan, extra: list[Fault]) -> Plan:
    return msgspec.structs.replace(plan, faults=tuple(sorted((*plan.faults, *extra), key=lambda fault: fault.at)))


def _with_bounded_drift(draw: random.Random, plan: Plan, drift: float) -> Plan:
    """Return the plan with clocks that never jump, and whose rates differ by just under ``drift``."""
    replace = msgspec.structs.replace
    rates = extreme_rates(drift)
    return replace(
        plan,
        clock_rates=tuple(draw.choice(rates) for _ in plan.clock_rates),
        faults=tuple(
            replace(fault, number=draw.choice(rates)) if fault.kind == "clock rate" else fault
            for fault in plan.faults
            if fault.kind != "clock jump"
        ),
    )


def _with_moves(draw: random.Random, plan: Plan, spec: ProtocolSpec, faults: FaultProfile, fixed: Options) -> Plan:
    """Return the plan with moves, on a cluster that is calm enough to go through their steps."""
    replace, timeout = msgspec.structs.replace, plan.unit_s
    declared = declaration_of(spec).options
    fine = {name: values for name, values in FINE_VALUES.items() if name in plan.options and name not in declared}
    options = draw_options(draw, spec, plan.replicas, fine, base=plan.options, fixed=fixed)
    allowed = {*_fault_rates(spec, faults), *MOVE_KINDS}
    if faults.changes and spec.capabilities.reconfiguration:
        allowed.add("replace")
    background = [fault for fault in plan.faults if draw.random() < BACKGROUND_SHARE]
    steps = draw_moves(
        draw, spec.capabilities, timeout, plan.chaos_s, sum(client.operations for client in plan.clients)
    )
    snapshot_s = timeout * draw.uniform(0.05, 0.15)  # long enough for decisions to overtake a snapshot
    duplication = draw.choice((0.0, 0.05, 0.2)) if faults.network else 0.0
    if faults.endurance and spec.capabilities.routing == "leader" and draw.random() < 0.2:
        plan = replace(plan, endurance=draw.choice(("one link", "chain")))  # some follower cannot reach the leader
    frames = draw.random() < 0.5
    return replace(
        plan,
        options=options,
        faults=tuple(fault for fault in (*background, *steps) if fault.kind in allowed),
        links=replace(
            plan.links,
            tail=plan.links.tail * plan.links.reordering,
            tail_s=0.1 * timeout,
            loss=plan.links.loss / 5,
            duplication=duplication,
        ),
        spread=plan.spread / 2,
        hosts=tuple(
            replace(
                host,
                sync_tail=0.0,
                iteration_tail=0.0,
                frames=frames,
                snapshot_s=snapshot_s,
                snapshot_every=4 * host.snapshot_every,
            )
            for host in plan.hosts
        ),
        clock_rates=(1.0,) * len(plan.clock_rates),
        # The moves issue most of the operations, and their reads must meet their writes.
        clients=tuple(
            replace(client, think_s=max(4 * client.think_s, timeout), keys=min(client.keys, 6))
            for client in plan.clients
        ),
        sessions_max=SESSIONS_MAX,
    )


def _draw_switches(
    draw: random.Random, plan: Plan, spec: ProtocolSpec, faults: FaultProfile, fixed: Options
) -> list[Fault]:
    """Add switches among the built-in protocols and ``spec``, which keeps its ``fixed`` options, to some plans."""
    if draw.random() >= faults.switches:
        return []
    # The liveness check allows no protocol longer timeouts than the one under test has.
    others = {name: find_protocol(name) for name in declaration_of(spec).switches_to}
    targets = {name: each for name, each in others.items() if election_timeout(each, fixed) <= plan.unit_s}
    targets = {plan.name_of(spec): spec} | {name: each for name, each in targets.items() if name != plan.name_of(spec)}
    drift = _drift_of(plan)
    varied = {name for each in targets.values() for name in declaration_of(each).options}

    def draw_for(name: str) -> Options:
        target = targets[name]

        def is_safe(options: Options) -> bool:
            bound = drift_bound(target, options)
            is_exempt = is_weakened(spec, plan.options)  # the checks under lasting faults are then left out
            return (bound is None or drift <= bound) and (is_exempt or not is_weakened(target, options))

        # A switch keeps the options that it does not name, and those were drawn for another protocol.
        defaults = msgspec.structs.fields(target.options)
        base = {field.name: field.default for field in defaults if field.name in varied}
        base, kept = (base | plan.options, fixed) if name == plan.name_of(spec) else (base, {})
        values = {**COMMON_VALUES, **declaration_of(target).options}
        return draw_options(draw, target, plan.replicas, values, base=base, fixed=kept, accepts=is_safe)

    return draw_switches(draw, list(targets), draw_for, timeout=plan.unit_s, chaos=plan.chaos_s, crashes=faults.crashes)


def _drift_of(plan: Plan) -> float:
    """Return the largest relative drift between two of the plan's clocks, which is infinite if one jumps."""
    if any(fault.kind == "clock jump" for fault in plan.faults):
        return math.inf
    rates = [1.0, *plan.clock_rates, *(fault.number for fault in plan.faults if fault.kind == "clock rate")]
    return 1 - min(rates) / max(rates)


def _draw_flips(draw: random.Random, timeout: float, chaos: float) -> list[Fault]:
    """Add state bit flips to half of the plans. If ``seconds`` is set, the replica restarts around the flip."""
    if draw.random() < 0.5:
        return []
    return [
        Fault(
            at=draw.uniform(0.1, 0.95) * chaos,
            kind="flip",
            target=draw.choice((LEADER, ANY)),
            seconds=timeout * draw.choice((0.0, 0.05, 0.3)),
        )
        for _ in range(draw.randrange(1, 5))
    ]


def _draw_rollback(draw: random.Random, timeout: float, chaos: float) -> list[Fault]:
    """Add one disk rollback, to a copy taken ``seconds`` earlier, to half of the plans."""
    if draw.random() < 0.5:
        return []
    duration = timeout * draw.uniform(1.0, 3.0)
    # From this fraction of the interval on, a minority misses decisions. The others crash at the rollback.
    missed = draw.choice((0.0, draw.uniform(0.5, 0.9), draw.uniform(0.5, 0.9)))
    at = draw.uniform(0.1, 0.7) * chaos
    return [Fault(at=at, kind="go back", target=draw.choice((LEADER, ANY, ANY)), seconds=duration, number=missed)]


def _links(draw: random.Random, timeout: float, faults: FaultProfile) -> LinkProfile:
    if not faults.network:
        return LinkProfile(delay_s=0.0005 * timeout, jitter_s=0.0005 * timeout)
    return LinkProfile(
        delay_s=log_uniform(draw, 0.0002, 0.02) * timeout,
        jitter_s=log_uniform(draw, 0.0001, 0.02) * timeout,
        tail=draw.choice((0.0, 0.0, 0.01, 0.05)),
        tail_s=log_uniform(draw, 0.05, 2.0) * timeout,
        loss=draw.choice((0.0, 0.0, 0.01, 0.05, 0.15)),
        duplication=draw.choice((0.0, 0.0, 0.02, 0.2)),
        reordering=draw.choice((0.0, 0.0, 0.05, 0.5, 1.0)),
    )


def _host(draw: random.Random, timeout: float, faults: FaultProfile) -> HostProfile:
    slow = faults.disks
    return HostProfile(
        sync_mode=draw.choice(("inline", "thread")),
        sync_s=log_uniform(draw, 0.0002, 0.01 if slow else 0.001) * timeout,
        sync_jitter_s=log_uniform(draw, 0.0001, 0.01 if slow else 0.001) * timeout,
        sync_tail=draw.choice((0.0, 0.0, 0.01, 0.1)) if slow else 0.0,
        sync_tail_s=log_uniform(draw, 0.02, 1.0) * timeout,
        sync_max_s=2.0 * timeout,
        iteration_s=log_uniform(draw, 0.00001, 0.002) * timeout,
        iteration_tail=draw.choice((0.0, 0.0, 0.02)),
        iteration_tail_s=log_uniform(draw, 0.01, 0.3) * timeout,
        apply_first=draw.random() < 0.5,
        frames=draw.random() < 0.7,
        snapshot_every=int(log_uniform(draw, 8, 400)),
        snapshot_s=log_uniform(draw, 0.001, 0.3) * timeout,
        state_commit_every=int(log_uniform(draw, 1, 100)),
        boot_s=log_uniform(draw, 0.001, 0.3) * timeout,
        adversarial=draw.random() < 0.3,
        handshake_s=0.1 * timeout,
        fetch_timeout_s=1.0 * timeout,
        check_every=4,
    )


def _with_scheduling(draw: random.Random, host: HostProfile, timeout: float) -> HostProfile:
    """Draw a host's scheduler settings. Most budgets are tiny, so that the workload's small requests exhaust them."""
    return msgspec.structs.replace(
        host,
        slice_cost=draw.choice((1, 4, 16, 512)),
        step_records=draw.choice((1, 2, 8, 128)),
        deferral_s=log_uniform(draw, 0.002, 0.05) * timeout,
        eager_apply_operations=draw.choice((4, 32, 32)),
        events_max=draw.choice((8, 256, 256)),
        operations_max=draw.choice((8, 4096, 4096)),
        backlog_bytes_max=draw.choice((200, 64 << 20)),
        pace_s=draw.choice((0.0, 0.0125, 0.05)) * timeout,
    )


def _clients(draw: random.Random, timeout: float, chaos: float, operations: int) -> tuple[ClientProfile, ...]:
    number = draw.randrange(3, 8)
    each = -(-operations // number)
    batch = draw.choice((1, 2, 4, 8))
    index = draw.choice((0.0, 0.15, 0.4))
    think = 0.7 * chaos / max(1.0, each / ((1 + batch) / 2 * (1 - index) + index))
    keys = draw.choice((2, 6, 12, 40))
    return tuple(
        ClientProfile(
            operations=each,
            window=min(draw.choice((1, 2, 4, 16)), max(1, OUTSTANDING_MAX // batch)),
            batch_operations=batch,
            think_s=think * draw.choice((0.0, 0.8, 1.0)),
            attempt_s=timeout * draw.uniform(0.2, 1.0),
            backoff_s=timeout * log_uniform(draw, 0.005, 0.1),
            give_up_s=timeout * draw.choice((4.0, 8.0, 100.0)),
            keys=keys,
            read_index=index,
            stale=draw.choice((0.0, 0.05)),
            accept_refusal=draw.choice((0.0, 0.3, 1.0)),
        )
        for _ in range(number)
    )


def _fault_rates(spec: ProtocolSpec, profile: FaultProfile) -> dict[str, float]:
    """Return the kinds of fault that the profile allows, with the mean number of each in a plan."""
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
    return kinds


def _faults(
    draw: random.Random, timeout: float, chaos: float, spec: ProtocolSpec, profile: FaultProfile
) -> tuple[Fault, ...]:
    kinds = _fault_rates(spec, profile)
    if not kinds:
        return ()
    taken = [kind for kind in kinds if draw.random() < 0.65]
    intensity = log_uniform(draw, 0.4, 2.0)
    faults: list[Fault] = []
    for kind in taken:
        mean = kinds[kind] * intensity
        number = sum(draw.random() < mean / 12 for _ in range(12)) if mean < 12 else int(mean)
        faults.extend(draw_fault(draw, kind, timeout, chaos) for _ in range(number))
    while len(faults) < FAULTS_MIN:
        faults.append(draw_fault(draw, draw.choice(sorted(kinds)), timeout, chaos))
    if profile.partitions and profile.crashes and draw.random() < 0.6:
        for _ in range(draw.randrange(1, 4)):
            faults.extend(draw.choice(list(SCENARIOS.values()))(draw, timeout, draw.uniform(0.05, 0.8) * chaos))
    if not profile.clocks:
        faults = [fault for fault in faults if not fault.kind.startswith("clock")]
    faults.sort(key=lambda fault: fault.at)
    return tuple(fault for fault in faults if fault.at < chaos)
