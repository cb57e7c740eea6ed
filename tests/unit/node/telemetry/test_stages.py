"""Tests of the tracer that breaks a command's latency down into stages."""

from replica.consensus.interface import Command
from replica.node.telemetry.stages import SKIPPED_MAX, STAGES, StageTracer


def trace(stages: StageTracer, sequence: int = 1) -> None:
    stages.trace(Command(b"", 7, sequence), 10.0)


def totals(stages: StageTracer) -> dict[str, float]:
    return {name: round(stages.histograms[name].total, 6) for name in STAGES}


def test_the_stages_of_a_command_add_up_to_its_total():
    stages = StageTracer()
    trace(stages)
    stages.stepped(10.001, 10.003, group=5)
    stages.durable(10.004)
    stages.answered(10.008, 10.0085)
    assert totals(stages) == {
        "queue": 0.001, "batch": 0.002, "sync": 0.001, "decide": 0.005, "apply": 0.0005, "total": 0.0085
    }  # fmt: skip
    assert stages.sequence == -1


def test_a_lost_command_is_not_recorded():
    stages = StageTracer()
    trace(stages)
    stages.stepped(10.001, 10.003, group=5)
    stages.expire(10.5)
    assert stages.sequence == 1
    stages.expire(30.0)
    assert stages.sequence == -1
    assert stages.group == 0
    assert set(totals(stages).values()) == {0.0}


def test_tracing_is_not_limited_to_the_first_command_of_a_batch():
    stages = StageTracer()
    skipped = []
    for sequence in range(SKIPPED_MAX):
        skipped.append(stages.to_skip)
        trace(stages, sequence)
        stages.abandon()
    assert sorted(skipped) == list(range(SKIPPED_MAX))
