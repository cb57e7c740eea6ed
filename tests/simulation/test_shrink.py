"""Shrinking keeps the failure that it was given, even if smaller cases raise other errors."""

from unittest.mock import Mock

from msgspec.structs import replace

from replica.consensus.interface import Proposed
from replica.consensus.raft import PROTOCOL as RAFT
from replica.consensus.raft.protocol import Raft
from replica.simulation import Fault, plan_of
from replica.simulation.search.schedule import Action, Schedule, SearchPlan
from replica.simulation.shrink import shrink


class TwoBugs(Raft):
    """Fails at a restart, and at a proposal."""

    def start(self, now):
        assert self._context.incarnation == 1, "restarted"
        return super().start(now)

    def step(self, now, events):
        assert not any(isinstance(event, Proposed) for event in events), "proposed"
        return super().step(now, events)


SPEC = replace(RAFT, create=TwoBugs)


def shrunk_with(**changes):
    return shrink(replace(plan_of(0, SPEC, 3, "none", operations=5), **changes), SPEC, 3, attempts_max=3)


def test_a_plan_keeps_the_fault_that_its_error_needs():
    faults = (Fault(at=0.05, kind="power cut", seconds=0.01),)
    shrunk = shrunk_with(faults=faults)
    assert "AssertionError: restarted" in str(shrunk.failure)
    assert shrunk.plan.faults == faults


def test_a_schedule_keeps_the_action_that_its_error_needs(monkeypatch):
    monkeypatch.setattr(TwoBugs, "check", Mock(side_effect=KeyError))  # at the end of a schedule
    schedule = Schedule(0, (Action("tick", 2), Action("restart", 1)))
    shrunk = shrunk_with(search=SearchPlan(actions=0, schedule=schedule))
    assert "AssertionError: restarted" in str(shrunk.failure)
    assert shrunk.plan.search.schedule.actions == (Action("restart", 1),)
