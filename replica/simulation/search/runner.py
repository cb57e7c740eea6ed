"""Runs the schedules of one seed until its budget is spent."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from replica.consensus.codec import Codec
from replica.consensus.interface import ProtocolSpec
from replica.consensus.simulation_spec import FINE_VALUES
from replica.simulation.declarations import (
    declaration_of,
    draw_options,
    drift_bound,
    election_timeout,
    extreme_rates,
    has_leases,
)
from replica.simulation.environment.timeline import Timeline
from replica.simulation.environment.world import World
from replica.simulation.invariants.base import InvariantChecker, bind
from replica.simulation.plan import Plan
from replica.simulation.search.conductor import Conductor
from replica.simulation.search.execution import Execution
from replica.simulation.search.explorer import Explorer
from replica.simulation.search.feedback import Feedback
from replica.simulation.search.schedule import Schedule
from replica.simulation.search.steering import overtake_read

SCHEDULE_ACTIONS: Final = (100, 150, 300)
"""The lengths of schedules. Some bugs need a young cluster, whose ballots and counters still coincide."""


class ScheduleSearch:
    """The search of one run. Its methods raise `Violation`, or whatever the protocol raises."""

    execution: Execution
    """The latest execution; after an error, the one that failed."""

    def __init__(
        self,
        plan: Plan,
        spec: ProtocolSpec,
        replicas: int,
        create_checker: Callable[[], InvariantChecker],
    ) -> None:
        assert plan.search is not None
        self._plan = plan
        self._settings = plan.search
        self._spec = spec
        self._configuration = plan.first_configuration(spec, replicas)
        self._create_checker = create_checker
        self._codec = Codec(spec)
        self._draw = random.Random(f"{plan.seed}/search")
        self.counters: Counter[str] = Counter()

    def run(self) -> None:
        """Explore schedules, and follow up the reads that lack a cause."""
        if (schedule := self._settings.schedule) is not None:
            self.replay(schedule)
            return
        draw, feedback = self._draw, Feedback(self._draw)
        scale = max(1, len(self._configuration.members) // 2)  # a larger quorum takes more messages
        while (remaining := self._settings.actions - self.counters["search: actions"]) > 0:
            setting = self._draw_setting()
            conductor = self._conduct(setting)
            explorer = Explorer(conductor, feedback)
            explorer.explore(min(remaining, draw.choice(SCHEDULE_ACTIONS) * (4 if feedback.is_starved else scale)))
            self._finish()
            if explorer.unconfirmed_read is not None:
                self.counters["search: reads without a confirming majority"] += 1
                repetition = self._conduct(setting)
                repetition.requests = conductor.requests
                overtake_read(repetition, explorer.unconfirmed_read)
                self._finish()

    def replay(self, schedule: Schedule, *, readable: bool = False, timeline: Timeline | None = None) -> None:
        """Execute one schedule, and optionally record its trace."""
        world = World(schedule.seed, readable=readable)
        world.trace.timeline = timeline
        self.start(schedule, world)
        for action in schedule.actions:
            self.execution.execute(action)
        self._finish()

    def start(self, setting: Schedule, world: World | None = None) -> Execution:
        """Start a new cluster with the seed, options and clocks of a schedule, and execute none of its actions."""
        spec, options = self._spec, self._plan.options if setting.options is None else setting.options
        self.execution = Execution(
            world or World(setting.seed),
            spec,
            replace(self._configuration, options=options),
            self._codec,
            bind(self._create_checker(), spec),
            setting=setting,
            shared_clock=not self._settings.clocks
            or has_leases(spec, options)
            or drift_bound(spec, options) is not None,
        )
        self.execution.start()
        return self.execution

    def _draw_setting(self) -> Schedule:
        """Draw a schedule's seed, options and clocks. Each has its own, so that one run tries many combinations."""
        draw, spec, replicas = self._draw, self._spec, len(self._configuration.members)
        seed = draw.getrandbits(32)
        values = {**FINE_VALUES, **declaration_of(spec).options}
        varied = {name: choices for name, choices in values.items() if name in self._settings.varied}
        if draw.random() < 0.5:  # rare values become as likely as the others, so that they meet
            varied = {name: tuple(dict.fromkeys(choices)) for name, choices in varied.items()}
        options = draw_options(draw, spec, replicas, varied, base=self._plan.options, fixed={})
        drift = drift_bound(spec, options) if self._settings.clocks else None
        rates = () if drift is None else tuple(draw.choices(extreme_rates(drift), k=replicas))
        return Schedule(seed, (), options, rates)

    def _conduct(self, setting: Schedule) -> Conductor:
        execution = self.start(setting)
        unit_s = election_timeout(self._spec, setting.options or {})
        return Conductor(execution, self._draw, self._settings, unit_s, transfers=self._plan.transfers)

    def _finish(self) -> None:
        self.execution.finish()
        self.counters.update(self.execution.world.counters)
        self.counters["search: schedules"] += 1
        self.counters["search: actions"] += len(self.execution.steps)
        self.counters["search: decisions"] += sum(step.decided for step in self.execution.steps)
