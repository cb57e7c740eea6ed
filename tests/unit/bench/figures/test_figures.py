"""`make figures`: its refusals, its saved results, and the regions that it rewrites."""

import argparse
import json
import runpy
import shlex
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import msgspec
import pytest

from bench.figures import conditions, etcd_tables, micro_tables, pages
from bench.figures.conditions import FiguresError
from bench.figures.data_files import DATA
from bench.figures.markdown import REGION, fill_regions
from bench.figures.plan import PLAN, Measurement
from bench.figures.runner import Runner
from bench.figures.saved import RECORD, Record, read_saved
from bench.results import estimate
from bench.runs.image import BENCH_IMAGE
from bench.suites.config import load_suite
from tests.support.commands import parse_command

ROOT = Path(__file__).parents[4]
PAGE = (
    "before\n<!-- figures: keys -->\nstale\n<!-- /figures -->\n<!-- figures: provenance -->\n<!-- /figures -->\nafter\n"
)
TLS_REGION = "<!-- figures: tls -->\n<!-- /figures -->\n"
TLS = {"runs": {name: [{"puts_per_s": 1, "median_ms": 1}] for name in ("plain", "tls", "tls and token")}}
KEYS = {"load": 20, "restart": 1, "replace": 2, "backup": 4.25, "disk": 2, "memory": 300}
PRINTS = Measurement("prints", 100, "python -c 'print([1])'", "")


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """A clean checkout, an optimised interpreter and an idle machine."""
    root = tmp_path / "checkout"
    (root / "docs/reference").mkdir(parents=True)
    for page in pages.PAGES:
        (root / page).write_text(PAGE)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    for arguments in (["init"], ["add", "."], ["commit", "-m", "pages"]):
        subprocess.run([*git, *arguments], cwd=root, check=True, capture_output=True)
    monkeypatch.setitem(conditions.sysconfig.get_config_vars(), "CONFIG_ARGS", "'--enable-optimizations'")
    monkeypatch.setattr(conditions.psutil, "cpu_percent", lambda **_: [2.0, 3.0])
    return root


def save(directory, name="keys", output=KEYS, **changes):
    record = Record(
        command="measure", commit="abc", platform="CPython", versions={}, started="", seconds=1, trial=False
    )
    (directory / name).mkdir()
    (directory / name / RECORD).write_bytes(msgspec.json.encode(msgspec.structs.replace(record, **changes)))
    (directory / name / "stdout").write_text(json.dumps(output))
    return read_saved(directory)


@pytest.mark.parametrize("reason", ["busy", "uncommitted", "not an optimised build"])
def test_only_a_trial_runs_under_bad_conditions(checkout, tmp_path, monkeypatch, reason):
    if reason == "busy":
        monkeypatch.setattr(conditions.psutil, "cpu_percent", lambda **_: [20.0, 30.0])
    elif reason == "uncommitted":
        (checkout / "new.py").touch()
    else:
        monkeypatch.setitem(conditions.sysconfig.get_config_vars(), "CONFIG_ARGS", "'--enable-shared'")
        monkeypatch.setattr(sys, "base_prefix", "/opt/python")
    with pytest.raises(FiguresError, match=reason):
        Runner(root=checkout, directory=tmp_path).run([PRINTS])
    assert not read_saved(tmp_path)
    assert Runner(root=checkout, directory=tmp_path, trial=True).run([PRINTS]) == []


@pytest.mark.parametrize("suite", ["variants", "containers.toml", "shapers.toml"])
def test_containers_are_measured_only_with_the_image_that_is_kept_current(suite, monkeypatch):
    monkeypatch.chdir(ROOT / "bench/figures")
    assert {experiment.cluster.image for experiment in load_suite(suite).experiments} == {BENCH_IMAGE}


def test_a_failed_measurement_does_not_stop_the_next(checkout, tmp_path, monkeypatch):
    monkeypatch.setattr("bench.figures.runner.CLEANUP_TIMEOUT_S", 0)
    (checkout / "README.md").write_text("rendered earlier")
    fails = Measurement("fails", 100, "python -c 'raise SystemExit(3)'", "")
    hangs = Measurement("hangs", 0, "python -c 'import signal; signal.pause()'", "")
    runner = Runner(root=checkout, directory=tmp_path, generated=pages.PAGES)
    assert runner.run([fails, hangs, PRINTS]) == ["fails", "hangs"]
    saved = read_saved(tmp_path)
    assert [result.record.error for result in saved.values()] == ["exit status 3", "timed out after 0 s", ""]
    assert saved["prints"].output == [1]


def test_rendering_changes_only_the_regions_and_is_idempotent(checkout, tmp_path):
    saved, texts = save(tmp_path), set()
    for _ in range(2):
        pages.render(saved, checkout, checkout)
        texts.add((checkout / "README.md").read_text())
    [text] = texts
    assert "| `synod backup`, s | 4.25 |" in text
    assert REGION.sub("", text) == REGION.sub("", PAGE)


@pytest.mark.parametrize("changes", [{"error": "exit status 1"}, {"output": {}}])
def test_a_region_without_a_result_loses_its_old_figures(checkout, tmp_path, changes):
    problems = pages.render(save(tmp_path, **changes), checkout, checkout)
    assert any(problem.startswith("keys has") for problem in problems)
    assert f"keys -->\n\n{pages.NOT_MEASURED}\n\n<!--" in (checkout / "README.md").read_text()


@pytest.mark.parametrize(("changes", "reason"), [({"trial": True}, "trial"), ({"commit": "def"}, "--mixed")])
def test_trials_and_mixed_commits_stay_out_of_the_manual(checkout, tmp_path, changes, reason):
    (checkout / "README.md").write_text(PAGE + TLS_REGION)
    save(tmp_path)
    with pytest.raises(FiguresError, match=reason):
        pages.render(save(tmp_path, "tls", **changes), checkout, checkout)
    assert (checkout / "README.md").read_text() == PAGE + TLS_REGION
    assert not (checkout / DATA).exists()


def test_one_measurement_of_another_commit_rewrites_only_its_own_table_and_is_named(checkout, tmp_path):
    (checkout / "README.md").write_text(PAGE + TLS_REGION)
    pages.render(save(tmp_path), checkout, checkout)
    (tmp_path / "keys/stdout").write_text(json.dumps(KEYS | {"backup": 9}))
    assert pages.render(save(tmp_path, "tls", TLS, commit="def"), checkout, checkout, only=["tls"]) == []
    text = (checkout / "README.md").read_text()
    assert "| `synod backup`, s | 4.25 |" in text
    assert "Exceptions: tls at commit `def`" in text
    assert pages.check(checkout) == []


@pytest.mark.parametrize("edited", ["README.md", f"{DATA}/keys.json"])
@pytest.mark.parametrize(("old", "new", "region"), [("4.25", "3.25", "keys"), ("abc", "def", "provenance")])
def test_the_check_finds_an_edit_of_a_table_or_of_its_data(checkout, tmp_path, *, edited, old, new, region):
    pages.render(save(tmp_path), checkout, checkout)
    assert pages.check(checkout) == []
    (checkout / edited).write_text((checkout / edited).read_text().replace(old, new))
    assert f"the region {region} of README.md differs from its data" in pages.check(checkout)
    pages.render({}, checkout, checkout)  # as in a clone, which has no saved results
    assert pages.check(checkout) == []


def test_the_check_finds_a_data_file_that_was_not_committed(checkout, tmp_path):
    pages.render(save(tmp_path), checkout, checkout)
    (checkout / DATA / "keys.json").unlink()
    regions = [f"the region {name} of {page}" for page in pages.PAGES for name in ("keys", "provenance")]
    differences = [f"{region} differs from its data" for region in regions]
    assert pages.check(checkout) == ["keys has no result", f"{DATA}/keys.json is missing", *differences]


@pytest.mark.parametrize("content", ["| typed by hand | 1 |", pages.NOT_MEASURED])
def test_the_check_refuses_a_table_without_data(checkout, tmp_path, content):
    pages.render(save(tmp_path), checkout, checkout)
    with (checkout / "README.md").open("a") as page:
        page.write(fill_regions(TLS_REGION, {"tls": content}))
    assert f"{DATA}/tls.json is missing" in pages.check(checkout)


def test_the_check_refuses_a_region_that_nothing_renders(checkout, tmp_path):
    pages.render(save(tmp_path), checkout, checkout)
    page = checkout / "README.md"
    page.write_text(page.read_text().replace("figures: keys", "figures: key"))
    assert pages.check(checkout) == ["nothing renders the region key of README.md"]


def test_a_table_that_no_page_has_is_printed_and_not_published(checkout, tmp_path):
    save(tmp_path)
    saved = save(tmp_path, "tls", TLS)
    assert pages.render(saved, checkout, checkout) == []
    [text], problems = pages.unpublished_tables(saved, checkout, ["keys", "tls"])
    assert ("| mutual TLS | 1.00×" in text, problems) == (True, [])
    assert [path.name for path in (checkout / DATA).iterdir()] == ["keys.json"]


def test_an_unclosed_region_swallows_no_prose():
    page = PAGE.replace("<!-- /figures -->", "prose", 1)
    assert fill_regions(page, {"keys": "new"}) == page


def test_every_measurement_has_one_table_and_the_page_shows_none_twice():
    regions = [match[2] for match in REGION.finditer((ROOT / "docs/reference/performance.md").read_text())]
    assert sorted(regions) == sorted({*regions} & {*pages.TABLES, *pages.SUMMARIES, "provenance"})
    shown = [source for name in pages.TABLES for source in pages.sources_of(name)]
    assert sorted(shown) == sorted(measurement.name for measurement in PLAN)


CONTROLS = [
    ([99, 100, 101], "passed: 1.00×"),
    ([80, 100, 125], "**failed**: 1.02×"),
    ([114, 115, 116], "**failed**: 1.15×"),
    ([84, 85, 86], "**failed**: 0.85×"),
    ([100], "**failed**: too few runs"),
]


def point_of(target, in_flight, rates=(100, 100, 100), label=""):
    point = MagicMock(label=label, value=in_flight, simulated=False, throughput=estimate(rates), memory_mb=1)
    point.deployment.target, point.cpu_us.return_value = target, 1
    point.figure.return_value = point.throughput
    point.latency.return_value = SimpleNamespace(p50=1, p99=1)
    point.usable = [MagicMock(repetition=index, summary=MagicMock(throughput=rate)) for index, rate in enumerate(rates)]
    return point


@pytest.mark.parametrize(("rates", "expected"), CONTROLS)
def test_each_row_beside_etcd_shows_its_own_control_or_none(monkeypatch, rates, expected):
    monkeypatch.setattr(etcd_tables, "verdict", lambda *_: "")
    points = [point_of(target, in_flight) for target in ("synod", "etcd", "bare") for in_flight in (1, 512)]
    points.append(point_of("etcd", 1, rates, "control: etcd again"))
    runs = [MagicMock(verdict=MagicMock(bad=False))]
    etcd, own = (
        MagicMock(experiments=[SimpleNamespace(name=name, title=name, values=[1, 512], points=points, runs=runs)])
        for name in ("put", "own-client")
    )
    for text in (etcd_tables.like_for_like(etcd), etcd_tables.own_client(own)):
        header, _, controlled, uncontrolled, *_ = text.splitlines()
        assert f"| {expected}" in controlled
        assert "| none |" in uncontrolled
        assert {row.count("|") for row in text.splitlines()} == {header.count("|")}


@pytest.mark.parametrize(
    ("rates", "expected"),  # a microbenchmark's ratio is the geometric mean of its pairs
    [CONTROLS[0], ([80, 100, 125], "**failed**: 1.00×"), *CONTROLS[2:4], ([100, 0, 0], "**failed**: too few runs")],
)
def test_each_row_of_the_watches_shows_the_control(rates, expected):
    loads = {"baseline": [100] * 3, "watches": [50] * 3, "leases": [90] * 3, "control": rates}
    output = {name: {"runs": [{"puts_per_s": rate, "p50_ms": 1} for rate in loads[name]]} for name in loads}
    rows = micro_tables.watches(MagicMock(output=output)).splitlines()[2:]
    assert [f"| {expected}" in row for row in rows] == [True, True]


@pytest.mark.filterwarnings("ignore:.*found in sys.modules:RuntimeWarning")
@pytest.mark.parametrize("measurement", PLAN, ids=lambda measurement: measurement.name)
def test_every_command_of_the_plan_parses(measurement, monkeypatch, tmp_path):
    def parse_and_exit(parser, *_):
        _, unknown = parser.parse_known_args(words[2:] if words[0] == "-m" else words[1:])
        sys.exit(f"unknown: {unknown}")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(argparse.ArgumentParser, "parse_args", parse_and_exit)
    program, *words = shlex.split(f"{measurement.command} {measurement.trial}")
    if program == "synod":
        parse_command(words)
    else:
        run, name = (runpy.run_module, words[1]) if words[0] == "-m" else (runpy.run_path, str(ROOT / words[0]))
        with pytest.raises(SystemExit, match=r"unknown: \[\]"):
            run(name, run_name="__main__")
