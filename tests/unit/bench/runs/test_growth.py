"""Repetitions and targets can be added to finished results, and no ratio spans two sittings."""

import shlex
import shutil

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.report.combination import combine_results
from bench.report.headlines import headline, remarks
from bench.report.main_plot import ranking_plot
from bench.report.plot_selection import palette_of
from bench.report.plots_by_region import calls
from bench.report.views import experiments_of
from bench.results import read_results, write_manifest
from tests.unit.bench.result_fixtures import run_result, write_results

pytestmark = pytest.mark.heavy


def run(directory, protocols, repetitions, status=0):
    words = shlex.split("run --target simulated --rate 40 --seconds 0.3 --warm-up 0 --set keys=5 --brief --no-report")
    words += ["--protocol", protocols, "--repetitions", str(repetitions), "--into", str(directory)]
    result = CliRunner().invoke(bench, words, catch_exceptions=False)
    assert result.exit_code == status, result.output
    return " ".join(result.output.split())


def blocks_of(directory):
    return [(each.sitting, each.repetition, each.deployment.protocol) for each in read_results(directory).runs]


def test_additions_run_in_new_interleaved_blocks_and_leave_the_stored_runs_alone(tmp_path):
    assert "not fixed beforehand" not in run(tmp_path, "raft,multipaxos", 1)
    stored = {path: path.read_bytes() for path in tmp_path.glob("runs/*")}
    assert "number of runs not fixed beforehand" in run(tmp_path, "raft,multipaxos", 2)
    run(tmp_path, "raft,multipaxos,n2paxos", 2)
    blocks = [(0, 0, "raft"), (0, 0, "multipaxos"), (1, 1, "multipaxos"), (1, 1, "raft")]
    blocks += [(2, 2, "raft"), (2, 2, "n2paxos"), (2, 3, "n2paxos"), (2, 3, "raft")]
    assert blocks_of(tmp_path) == blocks
    assert all(path.read_bytes() == content for path, content in stored.items())
    results = read_results(tmp_path)
    assert results.complete
    assert sum("was not fixed beforehand" in note for note in results.manifest.notes) == 2

    # An interrupted addition resumes. A missing run of an earlier sitting would have no partner.
    for lost in (results.runs[0], results.runs[-1]):
        (tmp_path / "runs" / f"{lost.id}.json").unlink()
    results.manifest.finished = ""
    write_manifest(tmp_path, results.manifest)
    assert "is unfinished, so nothing can be added" in run(tmp_path, "raft,multipaxos,n2paxos", 3, status=2)
    run(tmp_path, "raft,multipaxos,n2paxos", 2)
    assert blocks_of(tmp_path) == blocks[1:]
    assert "cannot be lowered" in run(tmp_path, "raft,multipaxos,n2paxos", 1, status=2)
    assert "name the earlier ones too. `synod bench compare" in run(tmp_path, "epaxos", 2, status=2)


@pytest.mark.parametrize(
    ("old_rate", "sentence"),
    [
        (50.0, "new leads in throughput."),
        (
            300.0,
            "No clear winner in throughput among old and new without more repetitions (they never ran side by side).",
        ),
    ],
)
def test_a_machine_that_was_slower_in_the_second_sitting_changes_no_ratio(tmp_path, old_rate, sentence):
    rates = [("base", 0, 100.0), ("old", 0, old_rate), ("base", 1, 10.0), ("new", 1, 20.0)]
    runs = [
        run_result("x", label, "", 2 * sitting + index, throughput=rate, sitting=sitting)
        for label, sitting, rate in rates
        for index in range(2)
    ]
    [view] = experiments_of(read_results(write_results(tmp_path, runs)))
    assert [view.ratio_to_baseline(point).mean for point in view.points[1:]] == [old_rate / 100, 2.0]
    assert headline(view) == sentence
    [axes] = ranking_plot(view, palette_of([view])).draw().axes
    assert [bar.get_height() for bar in axes.patches] == [100, old_rate, 10, 20]
    assert [label.get_text()[-9:] for label in axes.get_xticklabels()] == ["sitting 1", "sitting 2"]
    assert "Compare these by their ratios" in remarks(view)[-1]
    assert (
        "never ran side by side"
        in CliRunner().invoke(bench, ["compare", f"{tmp_path}:old", f"{tmp_path}:new", "--json"]).output
    )


def test_one_figure_shows_several_directories_without_pooling_them(tmp_path, monkeypatch):
    drawn = {}
    monkeypatch.setattr("bench.report.pdf_export.write_pdfs", lambda plots, *_: drawn.update(plots) or drawn)
    write_results(tmp_path / "old", [run_result("x", "a", throughput=100.0), run_result("x", "b", throughput=200.0)])
    write_results(tmp_path / "new", [run_result("x", "a", throughput=300.0)])
    command = ["export", str(tmp_path / "old"), str(tmp_path / "new"), "--combine", "--figures", str(tmp_path / "out")]
    assert CliRunner().invoke(bench, command, catch_exceptions=False).exit_code == 0
    figure = drawn["x-main"].draw()
    assert [text.get_text() for text in figure.legends[0].texts] == ["a [old]", "b", "a [new]"]
    assert [bar.get_height() for bar in figure.axes[0].patches] == [100, 200, 300]

    shutil.rmtree(tmp_path / "new")
    write_results(tmp_path / "new", [run_result("x", "a", 5, axis="workload.keys")])
    assert "no figure can show both" in CliRunner().invoke(bench, command).output


def test_a_figure_of_two_metadata_mixes_shows_the_calls_of_both(tmp_path):
    for name, call in (("a", "log_metrics"), ("b", "resolve_alias")):
        write_results(tmp_path / name, [run_result("x", name, call_shares={call: 1.0})])
    views = experiments_of(combine_results([read_results(tmp_path / name) for name in "ab"]))
    [axes] = calls(views[0], palette_of(views), "").axes
    assert [label.get_text() for label in axes.get_yticklabels()] == ["log_metrics", "resolve_alias"]


def test_a_simulated_target_of_two_directories_is_named_with_each(tmp_path):
    for name in "ab":
        write_results(tmp_path / name, [run_result("x", "raft, simulated")])
    [view] = experiments_of(combine_results([read_results(tmp_path / name) for name in "ab"]))
    assert view.labels == ["raft [a], simulated", "raft [b], simulated"]
