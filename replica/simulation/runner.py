"""Simulation entry point: run one plan against a cluster, heal it, require progress, and check the results.

A run has two phases. In the *fault phase* the plan's faults are injected while clients work. Then the cluster is
healed: links and clocks behave, every replica that may still run is started, and the clients get more work. Within
`LIVENESS_UNITS` election timeouts all of it must complete, and all members must have applied every decision. The plan
may then require progress under a lasting partition, while only a quorum is healthy, and on slow links, and may end
with messages of earlier terms and ballots. If all of that passes, `run` continues with `replica.simulation.search`.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Final

import msgspec

from replica.consensus.interface import ConfigurationError, Options, ProtocolSpec
from replica.kv import operations as kv
from replica.simulation.cluster import Cluster
from replica.simulation.controls import Controls
from replica.simulation.environment.timeline import Failure, Timeline
from replica.simulation.faults.injector import FaultInjector
from replica.simulation.faults.refusals import Refusals
from replica.simulation.faults.stale_messages import StaleMessages
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.invariants.coverage import coverage_of, explain_unchecked
from replica.simulation.invariants.multipaxos import MultiPaxosChecker
from replica.simulation.invariants.registry import checker_factory, name_of
from replica.simulation.lasting_faults import LASTING_FAULTS_CHECK, LastingFaults
from replica.simulation.oracles.convergence import ConvergenceOracle
from replica.simulation.oracles.history_checks import check_complete, check_refusals
from replica.simulation.plan import PROFILES, FaultProfile, Plan, draw_plan
from replica.simulation.replay import format_traceback, replay_command
from replica.simulation.search.requests import parse_operation
from replica.simulation.search.runner import ScheduleSearch
from replica.simulation.search.schedule import Schedule
from replica.simulation.server.host import Host
from replica.simulation.server.rollback_check import ROLLBACK_CHECK
from replica.simulation.slow_links import SLOW_LINKS_CHECK, SlowLinks
from replica.simulation.violation import Violation, check_of
from replica.simulation.workload.client import TIMEOUT_FACTOR_PARTITIONED
from replica.simulation.workload.history import FAIL, OK, UNKNOWN
from replica.verification.history import Recorder

logger = logging.getLogger(__name__)

LIVENESS_UNITS: Final = 20.0
"""Election timeouts within which a healed cluster must complete all outstanding work."""

CONVERGENCE_UNITS: Final = 20.0
"""Election timeouts that an eventually consistent protocol gets to converge."""

STABLE_AFTER_UNITS: Final = 8.0
"""Election timeouts after which leadership must be stable under a survivable partition."""

STABLE_UNITS: Final = 5.0
"""Election timeouts for which the leader must then stay the same."""

TOP_UP_ROUNDS_MAX: Final = 4
"""Maximum rounds of extra operations after healing. More than one may be needed, since some fail too."""

CHECKED_ALWAYS: Final = ("invariants of the protocol", "liveness", ROLLBACK_CHECK)
"""Checks that apply to every protocol. The oracle and the invariant checker add their own."""


class SimulationFailure(AssertionError):
    """A run failed a check. The message names the check and the seed, and says how to replay the run."""

    def __init__(
        self, check: str, seed: int, text: str, replay: str, trace: Sequence[str], *, schedule: Schedule | None = None
    ) -> None:
        super().__init__(f"seed {seed}: {text}\n  replay with: {replay}")
        self.check = check
        self.seed = seed
        self.replay = replay
        self.trace = trace
        self.schedule = schedule
        """The schedule that failed, if the search found the failure. The trace is then that of the schedule."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The summary of a run that passed every check."""

    seed: int
    digest: str
    """Hash of the whole trace: equal digests mean identical runs."""
    events: int
    virtual_s: float
    operations: int
    succeeded: int
    failed: int
    unknown: int
    positions: int
    checked: int
    """Operations that were checked for linearizability."""
    undecided: int = 0
    """Histories on which the linearizability search ran out of budget. Their operations are unchecked."""
    faults: int
    """Faults of the plan that were injected."""
    recovery_units: float
    """Election timeouts that the healed cluster took to complete its work."""
    counters: Mapping[str, int]
    """Coverage counters: how often each kind of event happened."""
    checks: tuple[str, ...] = ()
    """Names of the checks that were applied."""
    skipped: tuple[str, ...] = ()
    """Names of the checks that were skipped because the protocol has no invariant checker."""
    unchecked: Mapping[str, str] = {}
    """The invariants that the invariant checker did not check, or only in part, each with the reason."""
    unrecognized: tuple[str, ...] = ()
    """Class names of the messages that the invariant checker could not read."""
    trace: Sequence[str] = ()


class Simulation(Cluster):
    """One run of a plan on a simulated cluster, from the first start to the final checks, without the search."""

    @cached_property
    def faults(self) -> FaultInjector:
        """The fault injector of this run."""
        return FaultInjector(self)

    @cached_property
    def lasting_faults(self) -> LastingFaults:
        """The liveness check under lasting faults."""
        return LastingFaults(self, self._describe_stall)

    @cached_property
    def slow_links(self) -> SlowLinks:
        """The liveness check on slow links."""
        return SlowLinks(self, self._is_quiescent, self._describe_stall)

    def run(self) -> Report:
        """Inject the faults, heal the cluster, require progress and check the results. Raises `Violation`, or whatever
        the protocol raises.
        """
        plan, world = self.plan, self.world
        for host in self.hosts.values():
            world.after(self.draw.random() * plan.unit_s * 0.2, host.start)
        for client in self.clients:
            world.after(self.draw.random() * plan.unit_s * 0.2, client.start)
        for fault in plan.faults:
            world.at(fault.at, self.faults.inject, fault)
        if plan.hints:
            Refusals(self).inject()
        self._monitor()
        world.run(plan.chaos_s)
        self._heal()
        recovery = self._run_until_quiescent(LIVENESS_UNITS)
        self._scrub_states()
        self._top_up_workload()
        if plan.endurance and len(self.members()) == len(self.configuration.members) > 2:
            self._test_partition(plan.endurance)
            self._run_until_quiescent(LIVENESS_UNITS)
        if plan.lasting_faults:
            self.lasting_faults.check(self.lasting_faults.draw_faults())
            self._run_until_quiescent(LIVENESS_UNITS)
        if plan.slow_links:
            self.slow_links.check(self.slow_links.draw_fault())
        if plan.stale_messages:
            StaleMessages(self, lambda: self._run_until_quiescent(LIVENESS_UNITS)).run()
        # Messages still in flight must not undo anything.
        world.run(world.now + plan.unit_s / 2)
        # A leader change in that time may have decided a position that some replicas have not learned yet.
        self._run_until_quiescent(LIVENESS_UNITS)
        if self.spec.capabilities.registers:
            if isinstance(self.oracle, ConvergenceOracle):
                self._await_convergence(self.oracle)
            self._read_everywhere()
        return self._final_checks(recovery)

    def _top_up_workload(self) -> None:
        """Issue more operations, so that even a rough run reaches its planned size and most operations succeed."""
        for attempt in range(TOP_UP_ROUNDS_MAX):
            shortfall = [
                max(client.profile.operations - client.issued, client.issued - 2 * client.succeeded + 1)
                for client in self.clients
            ]
            if attempt and max(shortfall) <= 0:
                return
            for client, operations in zip(self.clients, shortfall, strict=True):
                client.burst(operations)
            self._run_until_quiescent(LIVENESS_UNITS * 5)

    def _run_until_quiescent(self, timeouts: float) -> float:
        """Run until all work is complete and return the election timeouts that took. Raises `Violation`."""
        began = self.world.now
        timeout = self.plan.unit_s
        while not self._is_quiescent():
            if self.world.now >= began + timeouts * timeout:
                raise Violation("liveness", self._describe_stall(timeouts))
            self.world.run(self.world.now + timeout / 4)
        return (self.world.now - began) / timeout

    def _scrub_states(self) -> None:
        """Make every replica scrub its state, so that bit flips from the fault phase are detected."""
        for host in self.members():
            if host.process is not None:
                host.process.enter(host.state.scrub)
        self._run_until_quiescent(LIVENESS_UNITS)

    def _used_keys(self) -> list[bytes]:
        return sorted({call.operation.key for call in self.history if isinstance(call.operation, kv.Put | kv.Get)})

    def _await_convergence(self, oracle: ConvergenceOracle) -> None:
        """Let the replicas converge, overwrite every second key, and let them converge again."""
        client = self.clients[0]
        for keys in (self._used_keys()[::2], []):
            self.world.run(self.world.now + CONVERGENCE_UNITS * self.plan.unit_s)
            oracle.quiescent_at.append(self.world.now)
            for key in keys:
                client.submit_via(self.draw.choice(self.members()).replica, kv.Put(key, b"last " + key))
                self._run_until_quiescent(LIVENESS_UNITS)

    def _read_everywhere(self) -> None:
        """Read every used key through every replica, sequentially."""
        client = self.clients[0]
        keys = self._used_keys()
        for host in self.members():
            for key in keys:
                client.read_via(host.replica, key)
                self._run_until_quiescent(LIVENESS_UNITS)

    def _test_partition(self, shape: str) -> None:
        """Require progress and a stable leader under a survivable partition. Raises `Violation`."""
        timeout = self.plan.unit_s
        center = self.find_leader() if self.draw.random() < 0.5 else self.draw.choice(self.members())
        if center is None:
            center = self.draw.choice(self.members())
        pairs = self.faults.pairs(shape, center.replica)
        if not self._has_connected_quorum(pairs):
            return
        self.world.trace.log(self.world.now, "--", f"lasting partition: {shape} around {center.name}", "fault")
        self.network.block(pairs, hold=False)
        self.world.count(f"endured: {shape}")
        began = self.world.now
        for client in self.clients:
            client.burst(2, timeout_factor=TIMEOUT_FACTOR_PARTITIONED)
        while not all(client.idle for client in self.clients):
            if self.world.now > began + LIVENESS_UNITS * timeout:
                if not self._has_connected_quorum(pairs, admitted=True):
                    # No quorum is left: a replica has hit disk corruption from the fault phase and stopped, or a new
                    # member is cut off from a peer that must record its disk before it may vote.
                    self.world.count("partitions that left no voting quorum")
                    self.network.unblock(pairs)
                    return
                raise Violation(
                    "progress under a partial partition",
                    f"{shape} around {center.name}: {self._describe_stall(LIVENESS_UNITS)}",
                )
            self.world.run(self.world.now + timeout / 4)
        if self.current_spec.capabilities.routing != "leader":
            self.network.unblock(pairs)
            return
        self.world.run(max(self.world.now, began + STABLE_AFTER_UNITS * timeout))
        leaders: list[str] = []
        for _ in range(int(STABLE_UNITS * 4)):
            self.world.run(self.world.now + timeout / 4)
            leader = self.find_leader()
            name = "no replica" if leader is None else f"{leader.name} at {_ballot(leader)}"
            if not leaders or leaders[-1] != name:
                leaders.append(name)
        if len(leaders) > 1:
            raise Violation(
                "stable leadership",
                f"{shape} around {center.name}: leaders in {STABLE_UNITS:g} election timeouts: {', '.join(leaders)}",
            )
        self.network.unblock(pairs)

    def _has_connected_quorum(self, pairs: list[tuple[int, int]], *, admitted: bool = False) -> bool:
        """Return True if some member has two-way links to a quorum of usable members (voting ones, if ``admitted``)."""
        blocked = set(pairs)
        members = [host.replica for host in self.members() if host.disk.admitted or not admitted]
        return any(
            self.oracle.checker.suffices(
                self.configuration,
                {one} | {other for other in members if not {(one, other), (other, one)} & blocked},
            )
            for one in members
        )

    def _heal(self) -> None:
        self.healed = True
        self.world.trace.log(self.world.now, "--", "all faults healed", "fault")
        self.network.heal()
        self._track_configuration()
        joining = {
            replica
            for requested in (self.change, self.rival)
            if requested is not None
            for replica in requested.replicas
        }
        for replica, host in list(self.hosts.items()):
            if replica not in self.configuration.replicas and replica not in joining:
                self._retire(replica)
            host.heal()
        for client in self.clients:
            client.burst(self.plan.demand)

    def _is_quiescent(self) -> bool:
        if self.change is not None or not all(client.idle for client in self.clients):
            return False
        for host in self.members():
            process = host.process
            if process is None or process.driver is None or process.driver.sealed is not None:
                return False
            if process.driver.epoch != self.configuration.epoch or not self.oracle.is_caught_up(host.state):
                return False
        return True

    def _describe_stall(self, timeouts: float) -> str:
        lines = []
        for host in self.members():
            process = host.process
            if process is None or process.driver is None:
                lines.append(f"r{host.replica} {'joins' if process is not None else 'is down'}")
                continue
            status = process.driver.status()
            lines.append(
                f"r{host.replica} in epoch {process.driver.epoch} is {status.role}, follows {status.leader}, "
                f"ballot {status.ballot}, decided {status.decided}, applied {host.state.applied}"
            )
        waiting = [
            f"c{client.number} awaits {client.outstanding} from r{client.target}, {client.budget} not issued"
            for client in self.clients
            if not client.idle
        ]
        if self.change is not None:
            waiting.append(f"reconfiguration to epoch {self.change.epoch} is pending")
        return (
            f"work not complete within {timeouts:g} election timeouts "
            f"({self.oracle.positions} positions decided): {'; '.join(lines + waiting)}"
        )

    def _final_checks(self, recovery: float) -> Report:
        oracle, world = self.oracle, self.world
        for host in self.members():
            if host.process is not None and host.process.driver is not None:
                host.process.driver.protocol.check()
                oracle.check_final_state(host.replica, host.state)
        check_complete(self.history)
        checked = oracle.check_linearizable(self.history)
        refused = check_refusals(self.history, oracle)
        outcomes = [call.outcome for call in self.history]
        for host in self.hosts.values():
            if host.process is not None:
                host.process.collect_counters()
        lasting = (LASTING_FAULTS_CHECK,) if self.plan.lasting_faults else ()
        slow = (SLOW_LINKS_CHECK,) if self.plan.slow_links else ()
        checker = self.witness
        unchecked = {name: reason for name in checker.checks if (reason := explain_unchecked(checker, name))}
        invariants = [name for name in checker.checks if name not in unchecked]
        return Report(
            seed=self.plan.seed,
            digest=world.trace.digest(),
            events=world.events,
            virtual_s=world.now,
            operations=len(self.history),
            succeeded=outcomes.count(OK),
            failed=refused,
            unknown=outcomes.count(UNKNOWN) + outcomes.count(FAIL) - refused,
            positions=oracle.positions,
            checked=checked,
            undecided=oracle.undecided,
            faults=self.faults.count,
            recovery_units=recovery,
            counters=dict(sorted(world.counters.items())),
            checks=(*CHECKED_ALWAYS, *lasting, *slow, *oracle.checks, *invariants),
            skipped=() if checker.checks else MultiPaxosChecker.checks,
            unchecked=unchecked,
            unrecognized=tuple(sorted(coverage_of(checker).unrecognized)),
            trace=tuple(world.trace.lines),
        )


def _ballot(host: Host) -> str:
    process = host.process
    return "" if process is None or process.driver is None else process.driver.status().ballot


def plan_of(
    seed: int,
    spec: ProtocolSpec,
    replicas: int,
    profile: str | FaultProfile = "all",
    *,
    options: Options | None = None,
    operations: int = 500,
) -> Plan:
    """Return the plan that a seed generates. Raises `KeyError` for an unknown profile name."""
    faults = PROFILES[profile] if isinstance(profile, str) else profile
    draw = random.Random(f"{seed}/plan")
    return draw_plan(draw, seed, spec, replicas, faults, options=options, operations=operations)


def run(
    seed: int,
    spec: ProtocolSpec,
    replicas: int = 3,
    profile: str | FaultProfile = "all",
    *,
    options: Options | None = None,
    operations: int = 500,
    controls: Controls | None = None,
    plan: Plan | None = None,
    readable: bool = False,
    recorder: Recorder | None = None,
    witness: InvariantChecker | None = None,
    named: Sequence[str] | None = None,
    timeline: Timeline | None = None,
) -> Report:
    """Simulate one seed and return its report. ``witness`` overrides the protocol's default `InvariantChecker`.

    Args:
        seed: Determines the plan and every random choice of the run.
        spec: The protocol under test.
        replicas: The initial number of members.
        profile: The kinds of fault to inject: a name in `PROFILES`, or a `FaultProfile`.
        options: Protocol options that override the randomly drawn ones.
        operations: The total that the clients issue during the fault phase.
        controls: Guarantees of the environment to switch off.
        plan: Run this plan instead of the one that the seed generates. It fixes the faults, operations and options.
        readable: Keep a readable trace in `Report.trace`.
        recorder: Receives the clients' history and is closed, even if the run fails.
        named: The `synod simulate` arguments that select the protocol, checker and plan; inferred by default.
        timeline: Receives the events and the violation, for a diagram. It implies ``readable``.

    Raises:
        SimulationFailure: A check failed. The message names the check and the seed, and how to replay it.
        ConfigurationError: One of the ``options`` differs from those of ``plan``.
    """
    given = plan is not None
    if plan is None:
        plan = plan_of(seed, spec, replicas, profile, options=options, operations=operations)
    else:
        _check_against_plan(plan, spec, replicas, options or {})
    readable = readable or timeline is not None
    search = None
    if replicas > 1 and spec.capabilities.linearizable and _should_search(plan):
        search = ScheduleSearch(plan, spec, replicas, checker_factory(spec, witness))
    simulation = Simulation(plan, spec, replicas, controls=controls, readable=readable, witness=witness)
    simulation.world.trace.timeline = timeline
    # A stored schedule comes first, so that the run cannot hide its failure behind another.
    stored = search if plan.search is not None and plan.search.schedule is not None else None
    searching = stored
    try:
        if stored is not None:
            stored.run()
        searching = None
        report = simulation.run()
        if search is not None:
            searching = search
            if stored is None:
                search.run()
            report = msgspec.structs.replace(report, counters={**report.counters, **search.counters})
    except (Exception, SystemExit) as error:
        world, schedule, place = simulation.world, None, ""
        if searching is not None:
            schedule, place = searching.execution.schedule, " of a schedule that the search found"
            place += "" if recorder is None else ", which the saved history does not cover"
            if timeline is not None:
                timeline.clear()
            with suppress(Exception, SystemExit):  # the replay only records the trace
                searching.replay(schedule, readable=readable, timeline=timeline)
            world = searching.execution.world
        replay = replay_command(
            seed,
            spec,
            replicas,
            profile,
            options=options or {},
            operations=operations,
            controls=controls or Controls(),
            checker=None if witness is None else name_of(witness),
            planned=given,
            named=named,
        )
        at_s = error.at_s if isinstance(error, Violation) and error.at_s else world.now
        text = f"{type(error).__name__}: {error} (at {at_s:.6f} s{place})"
        if not isinstance(error, Violation):
            text += format_traceback(error)
        if timeline is not None:
            timeline.violation = Failure(at_s, text.removeprefix("Violation: "))
        raise SimulationFailure(check_of(error), seed, text, replay, world.trace.lines, schedule=schedule) from error
    finally:
        if recorder is not None:
            simulation.oracle.record(recorder, simulation.history, simulation.faults.injected)
    return report


def _should_search(plan: Plan) -> bool:
    """Return False also for an edited plan: a caller who has removed its crashes must get none from the search."""
    if plan.search is None:
        return False
    if plan.search.schedule is not None or plan.search.drawn_with in {"", plan.fault_digest()}:
        return True
    logger.warning(
        "the plan's faults were edited, so it runs without the schedule search, which adds its own. "
        "Set its search to None to confirm that, or clear search.drawn_with to search anyway"
    )
    return False


def _check_against_plan(plan: Plan, spec: ProtocolSpec, replicas: int, options: Options) -> None:
    if names := plan.contradicted_by(spec, options):
        raise ConfigurationError(
            f"the option {names[0]} differs from the plan, which fixes all options. Nothing was run: pass it to plan_of"
        )
    for action in plan.search.schedule.actions if plan.search and plan.search.schedule else ():
        if not (1 <= action.replica <= replicas and 0 <= action.peer <= replicas):
            raise ConfigurationError(
                f"the plan's schedule has an action for a replica other than 1 to {replicas}. Nothing was run: use the "
                "number of replicas for which it was saved"
            )
        if action.kind in {"propose", "read"}:
            parse_operation(action.detail, action.number)
    if plan.replicas not in {0, replicas}:
        logger.warning("the plan was drawn for replicas=%d, but runs with replicas=%d", plan.replicas, replicas)
