"""Which figures of a published comparison are bold."""

import pytest

from bench.figures.suite_tables import ranked_cells
from bench.report.significance import MEAN_LATENCY
from tests.unit.bench.figures.figures_support import saved_runs
from tests.unit.bench.result_fixtures import run_result


@pytest.mark.parametrize(
    ("other_ms", "bold"),
    [((40, 40.2, 40.1), [True, True]), ((58, 58.2, 58.1), [True, False]), ((35, 58, 81), [False] * 2)],
)
def test_noise_is_no_tie(other_ms, bold):
    latencies = {"one": (39.9, 40, 40.1), "other": other_ms}
    runs = [run_result("x", label, "", n, mean_ms=ms) for label, each in latencies.items() for n, ms in enumerate(each)]
    cells = ranked_cells(saved_runs(runs).experiments[0], MEAN_LATENCY)
    assert [cell.startswith("**") for cell in cells.values()] == bold
    assert cells["other"].endswith("**" if bold[1] else "×)")
