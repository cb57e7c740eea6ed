"""Generates one schedule while it executes: observes every step of its rounds, and intervenes after some.

Interventions are few, because most bugs need few reorderings and many would prevent all progress. They follow what is
observed, as in the fuzzer Mallory: the more often a kind of step has occurred, the less likely an intervention after
it. `Status` serves as the abstract state that model-guided fuzzing takes from a formal model.
"""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import ReplicaId
from replica.simulation.search.causes import ReadCauses, find_quorum_without_decision, trace_read
from replica.simulation.search.conductor import Conductor
from replica.simulation.search.divergence import DivergentRounds
from replica.simulation.search.execution import Step
from replica.simulation.search.feedback import Feedback
from replica.simulation.search.interventions import Interventions, RoundInterrupted, is_burst
from replica.simulation.search.rounds import Rounds
from replica.simulation.search.schedule import Action
from replica.simulation.search.steering import overwrite_decision

INTERVENTION_RATES: Final = (0.05, 0.1, 0.2)
"""Each schedule draws one: the probability of an intervention after a step of `TYPICAL_SHARE`."""

DIVERGENT_SHARE: Final = 0.3
"""The share of the schedules that play `DivergentRounds`."""

LEASE_READ_SHARE: Final = 0.2
"""The share of the reads under a lease that are followed up, although none of them has a confirming majority."""

TYPICAL_SHARE: Final = 0.02
"""The share of all steps that a kind of step has if it is neither rare nor common."""


class Explorer:
    """Chooses the rounds of one schedule, and the steps at which to intervene."""

    def __init__(self, conductor: Conductor, feedback: Feedback) -> None:
        self._conductor = conductor
        self._execution = conductor.execution
        self._feedback = feedback
        self._draw = draw = conductor.draw
        self._interventions = Interventions(conductor, feedback)
        self._rounds = Rounds(conductor, feedback, self._interventions)
        self._rate = draw.choice(INTERVENTION_RATES) / (4 if feedback.is_starved else 1)
        self._failover_share = draw.choice((0.0, 0.0, 0.6))
        self._old_reply_share = draw.choice((0.0, 0.0, 0.0, 0.6))
        self._echo_share = draw.choice((0.0, 0.0, 0.6))
        self._play = self._rounds.play
        if conductor.has_leader and not feedback.is_starved and draw.random() < DIVERGENT_SHARE:
            self._play = DivergentRounds(conductor).play
            self._rate, self._failover_share = self._rate / 4, self._failover_share / 2
            self._echo_share = draw.choice((0.0, 0.8))
        conductor.on_step = self._on_step
        self._triggers: dict[ReplicaId, Action] = {}
        """Each replica's last action other than a sync, to which the effects of its syncs are attributed."""
        self._leaders: set[ReplicaId] = set()
        self._earlier_requests = 0
        """The number of requests before this round."""
        self._known_writes = 0
        self._lacking: list[ReplicaId] = []
        self.unconfirmed_read: ReadCauses | None = None

    def explore(self, actions: int) -> None:
        """Play rounds until the schedule has about ``actions`` actions, or a read lacks its cause."""
        conductor, isolated = self._conductor, 0
        while len(self._execution.steps) < actions and self.unconfirmed_read is None:
            self._earlier_requests = conductor.requests
            try:
                self._play(isolated)
                isolated = 0
                self._check_decisions()
            except RoundInterrupted as interruption:
                isolated = interruption.isolated
            if self._lacking:
                self._execution.world.count("search: decisions without a durable majority")
                with conductor.undisturbed():
                    overwrite_decision(conductor, self._lacking)
                self._lacking = []
        with conductor.undisturbed():
            self._rounds.heal()

    def _on_step(self, step: Step) -> None:
        action = step.action
        self._feedback.actions += 1
        self._feedback.decisions += step.decided
        if action.kind != "sync":
            self._triggers[action.replica] = action
        trigger = self._triggers.get(action.replica, action)
        if trigger.kind == "deliver":
            self._feedback.learn_effects(trigger, step)
        for request in step.served:
            self._check_read(request, trigger)
        milestone = self._find_milestone(step)
        if not self._conductor.may_disturb:
            return
        if step.decided:
            self._check_decisions()
        if milestone and self._draw.random() < self._failover_share:
            with self._conductor.undisturbed():
                self._interventions.cut(step)
        if step.sent and (milestone or trigger.kind != "deliver") and self._draw.random() < self._echo_share:
            with self._conductor.undisturbed():
                self._interventions.echo(action.replica, step.sent)
        if step.sent and trigger.kind in {"tick", "propose"} and self._draw.random() < self._old_reply_share:
            with self._conductor.undisturbed():
                self._interventions.reply_with_old(action.replica, step.sent)
        elif step.sent or step.wrote or step.decided or milestone:
            self._consider_intervention(step, trigger, milestone)

    def _find_milestone(self, step: Step) -> str:
        """Name the steps whose outcome a new quorum is most likely to miss; return "" for any other."""
        replica, writes = step.action.replica, self._execution.oracle.writes
        if self._conductor.leads(replica) != (replica in self._leaders):
            self._leaders ^= {replica}
            if replica in self._leaders:
                return "elected"
        if step.decided and self._conductor.nodes[replica].driver.sealed is not None:
            return "sealed"
        if step.decided:
            new, self._known_writes = writes[self._known_writes :], len(writes)
            if any(command.session <= self._earlier_requests for _, command in new):
                return "recovered a proposal"
        return ""

    def _consider_intervention(self, step: Step, trigger: Action, milestone: str) -> None:
        feedback = self._feedback
        situation = (
            step.action.kind,
            trigger.detail if trigger.kind == "deliver" else trigger.kind,
            self._conductor.nodes[trigger.replica].status.role,
            step.sent[-1].delivery.detail if step.sent else "",
            is_burst(step),
            milestone,
            step.wrote,
            step.decided,
        )
        share = feedback.visit(situation) / feedback.visit("steps")
        changes_state = step.wrote or step.decided or milestone or is_burst(step)
        rate = self._rate if changes_state else self._rate / 3
        if self._draw.random() >= min(0.6, rate * (TYPICAL_SHARE / share) ** 0.5):
            return
        weights = self._interventions.applicable(step)
        index = feedback.choose([(situation, each.__name__) for each in weights], list(weights.values()))
        with self._conductor.undisturbed():
            list(weights)[index](step)

    def _is_worth_steering(self, *suspicion: str) -> bool:
        """Return True ever more rarely: a protocol with leases or other quorums raises the same suspicion forever."""
        return self._feedback.visit(suspicion) in {1, 2, 8, 32}

    def _check_read(self, request: int, trigger: Action) -> None:
        causes = trace_read(self._execution.steps, request)
        unconfirmed = len(self._conductor.nodes) - len(causes.confirmers) >= self._conductor.majority
        if not unconfirmed or self.unconfirmed_read is not None:
            return
        is_sampled = self._execution.has_leases and self._draw.random() < LEASE_READ_SHARE
        if self._is_worth_steering("read", trigger.detail) or is_sampled:
            self.unconfirmed_read = causes

    def _check_decisions(self) -> None:
        lacking = find_quorum_without_decision(self._execution)
        if lacking and self._is_worth_steering("decision"):
            self._lacking = lacking
            raise RoundInterrupted
