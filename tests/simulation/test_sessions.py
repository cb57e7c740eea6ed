"""Simulation tests of the session limits, while the feature level rises under all faults."""

import msgspec
import pytest

from replica.consensus.registry import find_protocol
from replica.kv.sessions import Session
from replica.simulation.runner import Simulation, plan_of, run
from replica.simulation.violation import Violation

pytestmark = pytest.mark.heavy

MULTIPAXOS = find_protocol("multipaxos")


@pytest.mark.heavy
def test_a_run_with_dropped_results_is_clean(pinned):
    reports = (run(seed, MULTIPAXOS, 3, "sessions", operations=200) for seed in pinned.seeds())
    assert any("results dropped" in report.counters for report in reports)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["multipaxos", "raft"])
@pytest.mark.timeout(1800)
def test_replicas_evict_sessions_and_drop_results_alike(name):
    reports = [run(seed, find_protocol(name), 3, "sessions", operations=200) for seed in range(60)]
    assert sum(report.counters.get("results dropped", 0) for report in reports) > 0


def test_dropping_the_record_with_the_result_is_detected(monkeypatch):
    drop_results = Session.drop_results

    def drop_records(session, bytes_max):
        drop_results(session, bytes_max)
        session.batches = [batch for batch in session.batches if batch.revision or batch.results is not None]

    plan = plan_of(0, MULTIPAXOS, 3, "sessions", operations=60)
    plan = msgspec.structs.replace(
        plan,
        faults=(),
        raise_level_at=0.0,
        raised_limits=msgspec.structs.replace(plan.raised_limits, results_bytes_max=0),
        client_links=msgspec.structs.replace(plan.client_links, loss=0.1),
    )
    monkeypatch.setattr(Session, "drop_results", drop_records)
    with pytest.raises(Violation, match=r"exactly once|linearizable|state"):
        Simulation(plan, MULTIPAXOS, 3).run()
