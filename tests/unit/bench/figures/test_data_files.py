"""A data file is smaller than the results, but loses no run, figure, verdict or caveat."""

import pytest

from bench.figures.conditions import FiguresError
from bench.figures.data_files import DATA, decode, encode, read_data
from bench.figures.markdown import verdict
from bench.figures.saved import Saved
from tests.unit.bench.figures.figures_support import RECORD, saved_runs
from tests.unit.bench.result_fixtures import availability, failed, wide


def points_of(saved):
    return [point for view in saved.experiments for point in view.points]


@pytest.mark.parametrize("details", [(), ("histograms", "series")])
def test_every_run_keeps_its_figures_and_caveats(details):
    saved = saved_runs([*wide(), *availability(), failed()])
    published = decode(encode(saved, details))
    for raw, point in zip(points_of(saved), points_of(published), strict=True):
        assert (verdict(point), point.reasons) == (verdict(raw), raw.reasons)
        means_ms = {run.id: run.summary.mean_ms for run in raw.runs}
        assert {run.id: run.summary.mean_ms for run in point.runs} == pytest.approx(means_ms, rel=1e-5)
        if details:
            assert point.latency() == raw.latency()
            assert point.runs[0].series.completed == raw.runs[0].series.completed


def test_the_directories_of_the_measuring_machine_stay_out():
    output = {"report": "see /home/user/results/report.html", "unit": "puts/s", "suite": "bench/figures/suite.toml"}
    assert decode(encode(Saved(RECORD, output), ())).output == output | {"report": "see report.html"}


@pytest.mark.parametrize("content", ["", "[]", '{"format": 2}', '{"format": 1, "record": {}}'])
def test_a_damaged_file_is_named(tmp_path, content):
    (tmp_path / DATA).mkdir(parents=True)
    (tmp_path / DATA / "keys.json").write_text(content)
    with pytest.raises(FiguresError, match=r"keys\.json cannot be read"):
        read_data(tmp_path)
