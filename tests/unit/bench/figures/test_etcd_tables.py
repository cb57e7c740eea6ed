"""What a summary may say about Synod beside etcd."""

from importlib.resources import files

import pytest

from bench.figures.etcd_tables import BATCH_PUTS, batched_points, compare_with_etcd
from bench.results import RunVerdict
from tests.unit.bench.figures.figures_support import saved_runs
from tests.unit.bench.result_fixtures import run_result

STEADY = (100, 100.5, 99.5)


def compare(own, control=STEADY, **fields):
    """The rates are in transactions a second, or in as many puts."""
    runs = [run_result("own-client", "own", "", n, throughput=128 * rate, **fields) for n, rate in enumerate(own)]
    for label, rates in (("etcd", STEADY), ("control", control)):
        for n, rate in enumerate(rates):
            runs.append(run_result("transactions", label, "", n, throughput=rate, deployment={"target": "etcd"}))
    return compare_with_etcd(batched_points(saved_runs(runs)))


@pytest.mark.parametrize(
    ("own", "control", "expected"),
    [
        ((150, 151, 149), STEADY, "faster"),
        ((80, 81, 79), STEADY, "slower"),
        ((100, 101, 100), STEADY, "equal within 5 %"),
        ((70, 100, 130), STEADY, "undecided"),
        ((120, 121, 119), (120, 121, 119), "undecided; the control failed"),
        ((300, 301, 299), (120, 121, 119), "faster; the control failed"),
    ],
)
def test_puts_are_compared_with_puts_and_a_failed_control_is_named(own, control, expected):
    assert compare(own, control) == expected


def test_a_summary_takes_the_caveats_and_the_verdict_along():
    assert compare((150, 151, 149), deployment={"durability": "none"}) == "faster; not durable"
    assert compare((150, 151, 149), verdict=RunVerdict(answer="violation")) == "**consistency was violated**"


def test_a_transaction_has_as_many_puts_as_the_go_client_sends():
    assert f"const batchPuts = {BATCH_PUTS}\n" in (files("bench.load") / "etcd_client.go").read_text()
