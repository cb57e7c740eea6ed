"""Tests that user-supplied text is displayed literally, and that files load in any common encoding."""

import codecs
import html
import io
import re
import shlex
from pathlib import Path
from xml.etree.ElementTree import fromstring

import msgspec
import pytest
from rich.console import Console

from bench.cli import default_directory
from bench.report import print_tables, write_report
from bench.report.compare import Side, compare
from bench.report.terminal import print_comparison
from bench.results import Failure, Skipped, read_manifest, read_results, write_manifest
from bench.runs.planning import plan_suite
from bench.suites.config import SuiteError, load_suite, parse_suite
from bench.workloads.config import WorkloadError, load_workload
from deploy.emulation.topology import TopologyError, load_topology
from tests.unit.bench.result_fixtures import resources, run_result, stages, write_results

LABELS = ("<b>bold</b>", "before [old]", "a [/path]", "[red]x[/red]", "_hidden $a_b^c$ :smile:", "{{ 7 * 7 }}")


def hostile_results(path: Path) -> Path:
    """Write results whose user-supplied names all contain markup or control characters."""
    runs = [run_result("e", label, 1, axis="load.in_flight", throughput=1000.0) for label in LABELS]
    runs[1] = msgspec.structs.replace(
        runs[1], failure=Failure(reason="no [/room] left <i>here</i>", logs={"<u>": ["<s>"]})
    )
    for number, run in enumerate(runs):
        runs[number] = msgspec.structs.replace(run, id=f"run-{number}", notes=["a <em>note</em>"])
    directory = write_results(path, runs)
    manifest = read_manifest(directory)
    manifest.name, manifest.summary = "<h1>name</h1>", 'it\'s <script>alert(1)</script> "so"'
    manifest.notes = ["<blink>"]
    manifest.skipped = [Skipped(experiment="e", label="[/absent]", reason="it cannot [/do] that")]
    manifest.suite = {
        "experiments": [{"name": "e", "title": "[b]T[/b] <i>t</i> \x1b[31m", "sweep": {"title": "[/x] $"}}]
    }
    write_manifest(directory, manifest)
    return directory


@pytest.mark.heavy
def test_user_text_is_escaped_on_the_page(tmp_path):
    page = write_report(read_results(hostile_results(tmp_path))).read_text(encoding="utf-8")
    for tag in ("<b>bold", "<i>", "<script", "<blink>", "<em>", "<u>", "<s>", "<h1>name"):
        assert tag not in page
    assert "&lt;b&gt;bold&lt;/b&gt;" in page
    assert "&lt;script&gt;alert(1)&lt;/script&gt;" in page
    assert "{{ 7 * 7 }}" in page


@pytest.mark.heavy
def test_control_characters_do_not_break_plots_or_disguise_names(tmp_path):
    labels = ("esc\x1b[31m", "bidi\u202eabc", "no\ufffecode", "_under")
    runs = [
        run_result(
            "e", label, value, axis="workload", regions={"region\x01": 2.0, "b": 3.0}, stages=stages(2.0),
            resources=resources(),
        )
        for label in labels
        for value in ("one\x02", "two")
    ]  # fmt: skip
    directory = write_results(tmp_path, [msgspec.structs.replace(run, id=f"{n}") for n, run in enumerate(runs)])
    page = write_report(read_results(directory)).read_text(encoding="utf-8")
    pictures = [fromstring(path.read_bytes()) for path in (directory / "plots").glob("*.svg")]
    assert len(pictures) >= 5
    assert not set("\x1b\u202e\ufffe") & set(page)
    assert "bidi\\u202eabc" in page


@pytest.mark.usefixtures("unrendered_plots")
def test_the_command_on_the_page_is_shell_quoted(tmp_path):
    directory = hostile_results(tmp_path)
    manifest = read_manifest(directory)
    manifest.command = ["synod", "bench", "run", "--fault", "3s kill leader"]
    write_manifest(directory, manifest)
    [command] = re.findall("<dt>command</dt><dd><code>(.*?)</code>", write_report(read_results(directory)).read_text())
    assert shlex.split(html.unescape(command)) == manifest.command


def test_terminal_tables_do_not_interpret_markup(tmp_path):
    screen = io.StringIO()
    console = Console(file=screen, width=400, force_terminal=True, color_system=None)
    print_tables(read_results(hostile_results(tmp_path)), console)
    visible = screen.getvalue()
    for label in (*LABELS, "[b]T[/b]", "[/x] $", "[/absent]", "it cannot [/do] that", "no [/room] left"):
        assert label in visible
    assert "\x1b[31m" not in visible
    assert "\\x1b[31m" in visible


def test_comparisons_do_not_interpret_markup(tmp_path):
    result_set = read_results(hostile_results(tmp_path))
    screen = io.StringIO()
    result = compare(Side(folder=result_set, label="a [/path]"), Side(folder=result_set, label="[red]x[/red]"))
    print_comparison(result, "results:a [/path]", "results:[red]x[/red]", Console(file=screen, width=300))
    assert screen.getvalue().count("[red]x[/red]") == 3, "in the title, the row and the outcome"
    assert screen.getvalue().count("a [/path]") == 3


SUITE = """summary = "Zürich"
[[targets]]
protocol = "multipaxos"
label = "Maître"
[[experiments]]
name = "e"
"""
WORKLOAD = 'summary = "für alle"\nkeys = 12\n'
TOPOLOGY = """summary = "Zürich und Genève"
[regions]
names = ["zürich", "genève"]
[round_trip_ms]
"zürich.genève" = 5.25
"""
READERS = {
    "suite": (SUITE, load_suite, SuiteError),
    "workload": (WORKLOAD, load_workload, WorkloadError),
    "topology": (TOPOLOGY, load_topology, TopologyError),
}


@pytest.mark.parametrize("kind", READERS)
def test_a_file_loads_the_same_from_any_editor(tmp_path, kind):
    text, read, _ = READERS[kind]
    plain = tmp_path / "sample.toml"
    plain.write_bytes(text.encode())
    wanted = read(str(plain))
    for directory, saved in enumerate(
        (codecs.BOM_UTF8 + text.encode(), text.encode("utf-16"), text.replace("\n", "\r\n").encode())
    ):
        (tmp_path / f"{directory}").mkdir()
        for name in ("sample.toml", "sample.TOML"):
            path = tmp_path / f"{directory}" / name
            path.write_bytes(saved)
            assert read(str(path)) == wanted


@pytest.mark.parametrize("kind", READERS)
def test_an_unsupported_encoding_is_rejected_with_advice(tmp_path, kind):
    text, read, refusal = READERS[kind]
    path = tmp_path / "old.toml"
    path.write_bytes(text.encode("cp1252"))
    with pytest.raises(refusal, match=r"old\.toml: line 1 is not UTF-8 .*save it as UTF-8"):
        read(str(path))


def test_a_suite_name_cannot_escape_the_results_directory():
    for name in ("../../elsewhere", "/tmp/x", "a/b", "two\nlines"):
        assert default_directory(name).parent == Path("results")


def test_labels_with_the_same_file_name_get_distinct_run_ids():
    labels = ["a [1]", "a (1)", "<b>" * 120, "\N{ROCKET}", "\N{SNOWMAN}"]
    targets = [{"protocol": "multipaxos", "label": label} for label in labels]
    planned = plan_suite(parse_suite({"name": "x", "targets": targets, "experiments": [{"name": "e"}]}))
    ids = {plan.id for plan in planned.plans}
    assert len(ids) == len(planned.plans)
    assert max(len(each.encode()) for each in ids) < 240
    with pytest.raises(SuiteError, match="appears more than once"):
        plan_suite(parse_suite({"name": "x", "targets": targets[:1] * 2, "experiments": [{"name": "e"}]}))
