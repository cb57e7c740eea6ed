"""Test-case minimisation: remove faults, randomness and clients from a failing plan while the same check still fails.

A plan is data and every subsystem has its own random generator, so a reduced plan replays as exactly as the original.
Usually only a handful of faults remain. If the search found the failure, its schedule is reduced instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from replica.consensus.interface import ProtocolSpec
from replica.simulation.controls import Controls
from replica.simulation.environment.network import LinkProfile
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.invariants.registry import checker_factory
from replica.simulation.plan import Plan
from replica.simulation.runner import SimulationFailure, run
from replica.simulation.search.reduction import ScheduleReducer
from replica.simulation.search.runner import ScheduleSearch
from replica.simulation.violation import signature_of

ATTEMPTS_MAX: Final = 400
"""Default limit on the runs that one minimisation may take."""

SCHEDULES_PER_RUN: Final = 25
"""The executions of a schedule that count as one run, since they take about as long."""


class ShrinkResult(NamedTuple):
    """The smallest failing plan found, its failure, and the number of runs tried."""

    plan: Plan
    failure: SimulationFailure
    attempts: int


def shrink(
    plan: Plan,
    spec: ProtocolSpec,
    replicas: int,
    *,
    controls: Controls | None = None,
    witness: Callable[[], InvariantChecker] | None = None,
    attempts_max: int = ATTEMPTS_MAX,
    progress: Callable[[int, Plan], None] | None = None,
) -> ShrinkResult:
    """Minimise a failing plan. ``progress`` is called after every run with its number and the smallest plan so far.

    A reduced plan must fail the same check, possibly at another replica or position. If the protocol raised an error,
    it must raise the same type on the same line. ``witness`` creates the invariant checker for each run.
    Raises `ValueError` if ``plan`` does not fail.
    """

    def failure_of(candidate: Plan) -> SimulationFailure | None:
        try:
            run(plan.seed, spec, replicas, plan=candidate, controls=controls, witness=witness() if witness else None)
        except SimulationFailure as failure:
            return failure
        return None

    first = failure_of(plan)
    if first is None:
        raise ValueError(f"the run of seed {plan.seed} does not fail: there is nothing to shrink")
    if plan.search is not None and first.schedule is not None:
        search = ScheduleSearch(plan, spec, replicas, checker_factory(spec, witness() if witness else None))
        best, attempts = plan, 1
        schedules = ScheduleReducer(search, first.schedule, _signature(first)).attempts()
        for count, schedule in enumerate(islice(schedules, (attempts_max - 1) * SCHEDULES_PER_RUN)):
            best = replace(plan, search=replace(plan.search, schedule=schedule))
            if count % SCHEDULES_PER_RUN == 0:
                attempts += 1
                if progress is not None:
                    progress(attempts, best)
        best = replace(best, faults=())  # the schedule needs none of them
        return ShrinkResult(best, failure_of(best) or first, attempts)
    best, failure, attempts = replace(plan, search=None), first, 1

    def adopt_if_failing(smaller: Plan) -> bool:
        nonlocal best, failure, attempts
        if attempts >= attempts_max:
            return False
        attempts += 1
        outcome = failure_of(smaller)
        if progress is not None:
            progress(attempts, best)
        if outcome is None or _signature(outcome) != _signature(first):
            return False
        best, failure = smaller, outcome
        return True

    previous = None
    while best is not previous:
        previous = best
        size = len(best.faults)
        while size:
            # From the end, because removing a fault changes nothing that happens before it.
            for start in reversed(range(0, len(best.faults), size)):
                adopt_if_failing(replace(best, faults=best.faults[:start] + best.faults[start + size :]))
            size = min(size, len(best.faults)) // 2
        while any(map(adopt_if_failing, _reductions(best))):
            pass
    return ShrinkResult(best, failure, attempts)


def _signature(failure: SimulationFailure) -> str:
    assert failure.__cause__ is not None
    return signature_of(failure.__cause__)


def _reductions(plan: Plan) -> Iterator[Plan]:
    """Yield plans with the same faults and simpler surroundings, the most promising first."""
    if plan.endurance:
        yield replace(plan, endurance="")
    if plan.lasting_faults:
        yield replace(plan, lasting_faults=False)
    if plan.slow_links:
        yield replace(plan, slow_links=False)
    if plan.stale_messages:
        yield replace(plan, stale_messages=False)
    if plan.hints:
        yield replace(plan, hints=False)
    if plan.rivals or plan.protocols or plan.spread:
        yield replace(plan, rivals=0.0, protocols=(), spread=0.0)
    if len(plan.clients) > 1:
        yield replace(plan, clients=plan.clients[: len(plan.clients) // 2])
    busiest = max(client.operations for client in plan.clients)
    if busiest > 1:
        yield replace(
            plan, clients=tuple(replace(client, operations=client.operations // 2) for client in plan.clients)
        )
    if plan.demand > 1:
        yield replace(plan, demand=1)
    reliable = LinkProfile(delay_s=plan.links.delay_s, jitter_s=plan.links.jitter_s)
    if plan.links != reliable:
        yield replace(plan, links=reliable)
        for name in ("loss", "duplication", "reordering", "tail"):
            if getattr(plan.links, name):
                yield replace(plan, links=replace(plan.links, **{name: 0.0}))
    if plan.client_links.loss:
        yield replace(plan, client_links=replace(plan.client_links, loss=0.0))
    if any(rate != 1.0 for rate in plan.clock_rates):
        yield replace(plan, clock_rates=tuple(1.0 for _ in plan.clock_rates))
    if plan.chaos_s > 2 * plan.unit_s:
        yield replace(plan, chaos_s=plan.chaos_s * 0.7)
