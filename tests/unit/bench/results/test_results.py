"""Tests of the results directory, histograms and confidence intervals."""

import random
from typing import Any

import pytest
from scipy import stats

from bench import results
from bench.results import (
    Deployment,
    Latencies,
    Manifest,
    PlannedRun,
    ResultsError,
    RunResult,
    Series,
    estimate,
    merged_latencies,
    percentile_ms,
    ratio,
    read_results,
    write_manifest,
    write_run,
)
from bench.results.histograms import LATENCY_US_MAX, average_ms, decode_histogram, encode_histogram, new_histogram


def a_run(identifier: str = "a-1", **fields: Any) -> RunResult:
    return RunResult(id=identifier, experiment="a", deployment=Deployment(target="synod", label="multipaxos"), **fields)


def histogram(values: list[int]) -> str:
    created = results.new_histogram()
    for value in values:
        created.record_value(value)
    return results.encode_histogram(created)


def test_runs_are_read_in_planned_order(tmp_path):
    planned = [PlannedRun(id=name, experiment="a", label="multipaxos") for name in ("b", "c", "a")]
    write_manifest(tmp_path, Manifest(name="quick", planned=planned, finished=results.timestamp()))
    for name in ("a", "b", "c"):
        write_run(tmp_path, a_run(name))
    result = read_results(tmp_path)
    assert [run.id for run in result.runs] == ["b", "c", "a"]
    assert result.complete


def test_partial_results_list_missing_and_corrupt_runs(tmp_path):
    planned = [PlannedRun(id=name, experiment="a", label="multipaxos") for name in ("a", "b", "c")]
    write_manifest(tmp_path, Manifest(name="quick", planned=planned))
    write_run(tmp_path, a_run("a"))
    (tmp_path / results.RUNS / "b.json").write_text('{"id": "b", "exper')
    (tmp_path / results.RUNS / ".c.json.tmp").write_text("half")
    result = read_results(tmp_path)
    assert [run.id for run in result.runs] == ["a"]
    assert [entry.id for entry in result.missing] == ["b", "c"]
    assert len(result.problems) == 1
    assert "b.json" in result.problems[0]
    assert not result.complete


def test_a_directory_without_a_manifest_is_rejected(tmp_path):
    with pytest.raises(ResultsError, match=r"manifest\.json"):
        read_results(tmp_path)


def test_results_of_a_newer_format_are_not_read(tmp_path):
    write_manifest(tmp_path, Manifest(name="quick", planned=[]))
    write_run(tmp_path, a_run("a", format=results.FORMAT + 1))
    assert "newer release" in read_results(tmp_path).problems[0]


def test_histograms_merge_without_loss():
    values = [random.Random(3).randrange(1, 1_000_000) for _ in range(1000)]
    run = a_run(
        latencies=[
            Latencies(region="va", kind="read", origin="sent", hdr=histogram(values[:300])),
            Latencies(region="oh", kind="write", origin="sent", hdr=histogram(values[300:])),
        ]
    )
    whole = merged_latencies(run)
    assert whole.get_total_count() == 1000
    assert merged_latencies(run, region="va").get_total_count() == 300
    assert merged_latencies(run, kind="write").get_total_count() == 700
    expected = sorted(values)[499] / 1e3
    assert percentile_ms(whole, 50) == pytest.approx(expected, rel=0.01)


def test_a_mean_over_time_weights_by_operations_and_uses_whole_windows():
    series = Series(
        window_s=1.0,
        completed=[3, 1, 8, 0],
        regions={"ohio": [3, 1, 8, 0]},
        region_mean_ms={"ohio": [10.0, 30.0, 100.0, None]},
    )
    assert series.mean_ms("ohio", 0.0, 2.0) == pytest.approx(15.0)
    assert series.mean_ms("ohio", 0.5, 2.9) == pytest.approx(30.0)
    assert series.mean_ms("ohio", 3.0, 4.0) is None


def test_an_open_loop_uses_intended_start_times_if_stored():
    run = a_run(
        latencies=[
            Latencies(region="", kind="read", origin="sent", hdr=histogram([1000])),
            Latencies(region="", kind="read", origin="intended", hdr=histogram([9000])),
        ]
    )
    assert percentile_ms(merged_latencies(run), 50) == pytest.approx(9.0, rel=0.01)
    assert percentile_ms(merged_latencies(run, origin="sent"), 50) == pytest.approx(1.0, rel=0.01)


def test_the_interval_of_a_mean_is_students_t():
    values = [10.0, 12.0, 9.0, 11.0, 13.0]
    result = estimate(values)
    assert result is not None
    low, high = stats.t.interval(0.95, 4, loc=11.0, scale=stats.sem(values))
    assert result.mean == 11.0
    assert result.low == pytest.approx(low)
    assert result.high == pytest.approx(high)


def test_one_repetition_has_no_interval():
    result = estimate([5.0])
    assert result is not None
    assert (result.low, result.high) == (None, None)
    assert estimate([]) is None


def test_ratios_are_paired_by_repetition():
    # Both systems drift together by a factor of four, so their ratio is constant.
    result = ratio([(30.0, 10.0), (60.0, 20.0), (120.0, 40.0)])
    assert result is not None
    assert result.mean == pytest.approx(3.0)
    assert result.low == pytest.approx(3.0)
    assert ratio([(0.0, 1.0)]) is None


@pytest.mark.heavy
@pytest.mark.parametrize("count", [0, 1, 3, 2000])
def test_means_and_percentiles_equal_those_of_the_histogram_library(count):
    draw = random.Random(count)
    recorded = new_histogram()
    for _ in range(count):
        recorded.record_value(int(LATENCY_US_MAX ** draw.random()))
    for histogram in recorded, decode_histogram(encode_histogram(recorded)):
        assert average_ms(histogram) == histogram.get_mean_value() / 1e3
        for percentile in (0, 1, 50, 99.9, 100):
            assert percentile_ms(histogram, percentile) == histogram.get_value_at_percentile(percentile) / 1e3
