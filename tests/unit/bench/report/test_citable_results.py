"""Unlike runs are neither pooled nor compared, and exports have what a paper needs."""

import csv
import io
import json
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.load.measurements import LatencyCollector, Window, merge
from bench.report import pdf_export
from bench.report.compare import incomparable
from bench.report.table_export import rows_of
from bench.results import FaultEvent, read_results, write_run
from bench.results.inputs import digest, topology_of
from bench.runs import runner, source_digests
from deploy.emulation.topology import TopologyError
from tests.unit.bench import result_fixtures
from tests.unit.bench.result_fixtures import resources, run_result, write_results

FILES = {
    "pings.csv": "a,b,20\na,c,20\nb,c,20\n",
    "load.toml": "keys = 20\nwrites = 1.0\n",
    "mine.py": "from replica.consensus.raft import PROTOCOL  # 20\n",
}
RUN = (
    "run --target simulated --protocol mine.py:PROTOCOL --topology pings.csv --workload load.toml --clients a "
    "--in-flight 1 --seconds 1 --no-report --into "
)


def invoke(command):
    return CliRunner().invoke(bench, shlex.split(command), catch_exceptions=False)


def edit(name):
    Path(name).write_text(FILES[name].replace("20", "100"))


@pytest.fixture
def stored(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        Path(name).write_text(text)
    assert invoke(RUN + "out").exit_code == 0
    return read_results("out").runs[0]


@pytest.mark.heavy
def test_a_suite_resumes_only_with_the_same_inputs(stored):
    for name, what in zip(FILES, ("topology", "workload", "plugin"), strict=True):
        edit(name)
        refused = invoke(RUN + "out")
        assert (refused.exit_code, f"the {what} changed" in refused.output) == (2, True)
        Path(name).write_text(FILES[name])
    Path("pings.csv").write_text("# the same times\n,a,b,c\na,0,20,20\nb,20,0,20\nc,20,20,0\n")
    assert invoke(RUN + "out").exit_code == 0


@pytest.mark.heavy
@pytest.mark.parametrize("directory", [".", "library"], ids=["neighbour", "on the module path"])
def test_an_edited_helper_of_a_plug_in_is_noticed(tmp_path, monkeypatch, directory):
    monkeypatch.chdir(tmp_path)
    Path("library").mkdir()
    name = f"citable_helper_{len(directory)}"
    files = {"mine.py": f"from {name} import PROTOCOL", f"{directory}/{name}.py": f"from {name}_base import PROTOCOL"}
    for path, text in (FILES | files | {f"{directory}/{name}_base.py": FILES["mine.py"]}).items():
        Path(path).write_text(text)
    monkeypatch.syspath_prepend(tmp_path / "library")
    assert invoke(RUN + "out").exit_code == 0
    Path("unrelated.py").write_text("1")
    assert invoke(RUN + "out").exit_code == 0
    Path(f"{directory}/{name}_base.py").write_text(FILES["mine.py"] + "# edited")
    refusal = invoke(RUN + "out").output
    assert "Error: a module that the plugin imports changed since" in refusal
    assert f"(changed: {name}_base.py)" in refusal


@pytest.mark.heavy
def test_an_edited_built_in_protocol_is_noticed_if_the_stored_run_has_that_digest(stored, monkeypatch, tmp_path):
    monkeypatch.setattr(source_digests, "_ROOT", tmp_path)
    for name in ("replica/consensus/raft/protocol.py", "bench/report/plots.py"):
        Path(name).parent.mkdir(parents=True)
        Path(name).write_text("1")
    assert invoke(RUN + "copy").exit_code == 0
    Path("bench/report/plots.py").write_text("22")
    assert invoke(RUN + "copy").exit_code == 0
    Path("replica/consensus/raft/protocol.py").write_text("22")
    refusal = invoke(RUN + "copy").output
    assert "Error: Synod's own code changed since" in refusal
    assert "(changed: replica/consensus/raft/protocol.py)" in refusal

    del stored.inputs["synod"], stored.inputs["imports"]  # as release 0.6.0 stored it
    assert stored.inputs["plugin"] == digest([FILES["mine.py"].encode()])
    write_run(Path("out"), stored)
    assert invoke(RUN + "out").exit_code == 0


def test_the_digests_cover_the_metadata_store_and_name_no_missing_directory():
    assert {"synod/metadata/store.py", "synod/console/app.py"} <= source_digests.synod_modules().keys()
    for simulated in (False, True):
        directories = source_digests._synod_directories(simulated=simulated, gateway=True, metadata=True)
        assert [each for each in directories if not (each / "__init__.py").is_file()] == []


def test_the_digest_of_real_replicas_covers_the_wire_format(monkeypatch, tmp_path):
    monkeypatch.setattr(source_digests, "_ROOT", tmp_path)
    before = source_digests.synod_digest(simulated=False, gateway=False, metadata=False)
    (tmp_path / "replica/wire").mkdir(parents=True)
    (tmp_path / "replica/wire/typed.py").write_text("1")
    assert source_digests.synod_digest(simulated=False, gateway=False, metadata=False) != before


@pytest.mark.heavy
@pytest.mark.usefixtures("stored")
def test_a_refusal_to_resume_names_the_option_that_differs():
    assert "load.seconds was 1.0, not 2.0" in invoke(RUN + "out --seconds 2").output


@pytest.mark.heavy
def test_a_change_is_noticed_for_runs_without_digests(stored):
    stored.inputs = {}
    write_run(Path("out"), stored)
    assert invoke(RUN + "out").exit_code == 0
    edit("pings.csv")
    edit("load.toml")
    assert "the topology and the workload changed" in invoke(RUN + "out").output
    with pytest.raises(TopologyError, match="has changed"):
        topology_of(stored)


@pytest.mark.heavy
@pytest.mark.usefixtures("stored")
def test_an_edit_during_a_run_stops_the_suite_without_that_run(monkeypatch):
    measure = runner.measure
    monkeypatch.setattr(runner, "measure", lambda *given, **named: edit("pings.csv") or measure(*given, **named))
    assert "the topology changed during the suite" in invoke(RUN + "other").output
    assert not read_results("other").runs


@pytest.mark.heavy
@pytest.mark.usefixtures("stored")
def test_networks_are_compared_by_content_and_not_by_name():
    Path("copy.csv").write_text(FILES["pings.csv"])
    invoke(RUN.replace("pings", "copy") + "same")
    assert json.loads(invoke("compare out same --strict --json").output)[0]["mean"]["mean"] == pytest.approx(1)
    edit("pings.csv")
    invoke(RUN + "slower")
    refused = invoke("compare out slower --strict --json")
    assert (refused.exit_code, json.loads(refused.output)[0]["differences"]) == (
        1,
        ["network: two versions of pings.csv"],
    )


@pytest.mark.parametrize(
    ("loop", "change", "matters"),
    [
        ("closed", {"in_flight": 1}, True),
        ("closed", {"processes": 2}, True),
        ("closed", {"rate": 5.0, "seconds": 60.0}, False),
        ("open", {"rate": 5.0}, True),
        ("open", {"arrivals": "constant"}, True),
        ("open", {"in_flight": 1}, False),
    ],
)
def test_runs_under_different_loads_get_no_ratio(loop, change, matters):
    one, other = (run_result("x", "a", load={"loop": loop, **fields}) for fields in ({}, change))
    assert bool(incomparable(one, other)) == matters


def test_a_run_with_a_kill_gets_no_ratio_to_a_healthy_one_and_no_cpu_time(tmp_path):
    killed = run_result("x", "a", faults=[FaultEvent(at_s=2.0, kind="kill")], resources=resources())
    healthy = run_result("x", "b", resources=resources())
    assert incomparable(healthy, killed) == ["the faults differ"]
    rows = rows_of([read_results(write_results(tmp_path, [killed, healthy]))])
    assert [row["cpu_us_per_operation"] for row in rows] == [None, pytest.approx(156)]


def test_exports_have_costs_digests_and_time_series(stored):
    (row,) = csv.DictReader(io.StringIO(invoke("export out").stdout))
    assert 4 <= float(row["messages_per_operation"]) < 9  # two appends and their replies, then notices and heartbeats
    assert 1 / 3 < float(row["busiest_cpu_us_per_operation"]) / float(row["cpu_us_per_operation"]) < 1
    assert row["plugin_digest"] == stored.inputs["plugin"]
    assert not invoke("export out --series series.csv").output
    windows = list(csv.DictReader(Path("series.csv").read_text().splitlines()))
    (measured,) = (window for window in windows if window["measured"] == "True")
    assert float(measured["throughput"]) == pytest.approx(stored.summary.throughput)
    assert float(measured["mean_ms.a"]) == pytest.approx(stored.summary.mean_ms)
    assert sum(int(window["operations"]) for window in windows) == sum(stored.series.completed)


@pytest.mark.parametrize(
    ("last", "stalled"),
    [((3.1, 3.101), False), ((2.98, 3.01), False), ((1.5, 3.2), True), (None, True)],
    ids=["idle", "one slow operation", "waiting", "failing"],
)
def test_a_run_is_stalled_only_if_a_client_waits_long(last, stalled):
    window = Window(start=0.0, measured_from=0.0, measured_to=3.0, end=3.5)
    collector = LatencyCollector(window, 1.0, open_loop=True)
    collector.record_open(0, 1.0, 1.0, 1.001)
    if last:
        collector.record_open(0, last[0], *last)
    else:
        collector.failure(3.4, TimeoutError(), unknown=True)
    summary, _, _ = merge([("", collector.finish())], window, open_loop=True)
    assert run_result("x", "a", summary=summary).stood_still == stalled


@pytest.mark.heavy
def test_every_axis_label_of_a_pdf_lies_on_its_page(tmp_path, monkeypatch):
    clipped = []

    def inspect(fig, _kind):
        with pdf_export.styled():
            fig.draw_without_rendering()
        labels = [axis.label for axes in fig.axes for axis in (axes.xaxis, axes.yaxis) if axis.label.get_text()]
        page = fig.bbox.padded(1)
        clipped.extend(label for label in labels if page.count_contains(label.get_window_extent().corners()) < 4)
        return b""

    monkeypatch.setattr(pdf_export, "render", inspect)
    runs = [*result_fixtures.saturation(), *result_fixtures.wide(), *result_fixtures.conflict()]
    assert pdf_export.write_figures(read_results(write_results(tmp_path, runs)), tmp_path / "plots")
    assert not clipped
