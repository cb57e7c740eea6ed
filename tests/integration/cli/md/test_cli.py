"""The output of the `synod md` commands."""

import json
import math
import shutil
import xml.etree.ElementTree as ET
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import synod
from replica.client import connect
from synod.cli import main
from synod.cli.md.runs import plot_lines
from synod.metadata import Metadata, Point
from synod.metadata.maintenance.space.reports import Deletion, describe_deletion
from synod.metadata.metrics.series import SeriesReader
from synod.metadata.query.rendering.graphs import NoGraphviz, dot, svg, tree
from synod.metadata.runs.lifecycle.trash import set_experiment_deleted
from synod.metadata.tracking.saved_versions import SavedVersions
from tests.support.replica_process import replica_process
from tests.unit.metadata.mlflow.importer.mlflow_sources import database as mlflow_database

Run = Callable[..., Any]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with replica_process(tmp_path_factory.mktemp("md")) as address:
        with connect(address) as store:
            md = Metadata(store, actor="tester")
            md.define_type("Data", properties={"rows": int}, index=["rows"])
            md.define_type("Model", properties={"acc": float})
            md.define_type("Train", kind="execution")
            data = md.put_artifact("Data", name="iris", uri="file:iris", properties={"rows": 150})
            with md.execution("Train", name="t1", inputs={"train": data}, context="exp7") as run:
                run.output("Model", name="m1", properties={"acc": 0.93})
                run.log(1, {"loss": 0.5})
            md.update(data, custom={"seen": True})
            md.alias("prod", md.by_name("Model", "m1"))
            md.publish(md.draft("dataset", "hospital", uri="s3://h"))
            md.draft("dataset", "hospital")
            md.draft("split", "halves")
        yield address


@pytest.fixture
def run(endpoint) -> Run:
    def call(*arguments: str, status: int = 0) -> Any:
        result = CliRunner().invoke(main, ["md", *arguments, "--endpoints", endpoint])
        assert result.exit_code == status, result.output
        if "--json" in arguments and not status:
            return json.loads(result.output)
        return result.output

    return call


def test_types_are_listed_with_their_indexes(run: Run) -> None:
    assert ["artifact", "Data", "rows:int*"] in [line.split() for line in run("types").splitlines()]
    assert {each["name"] for each in run("types", "--kind", "execution", "--json")} == {"Train"}


def test_objects_are_listed_and_found(run: Run) -> None:
    assert "iris" in run("ls", "Data")
    assert "acc=0.93" in run("find", "Model", "properties.acc > 0.9 AND context = 'exp7'")
    assert run("find", "Model", "properties.acc > 0.95", "--json")["items"] == []
    assert "there are more" in run("find", "-", "", "--limit", "1")


def test_an_object_is_shown_by_any_of_its_names(run: Run) -> None:
    shown = run("show", "Data:iris")
    assert "property      rows = 150" in shown
    assert "input       → Train:t1 [train]" in shown
    facts = run("show", "prod", "--json")
    assert facts["aliases"] == ["prod"]
    identity = facts["object"]["id"]
    assert run("show", str(identity), "--json") == run("show", f"Model:{identity}", "--json")
    assert "hospital@1.0.0" in run("show", "hospital@latest")
    assert "metric        loss" in run("show", "Train:t1")


def test_parameters_are_printed_as_they_were_logged(run: Run, endpoint: str) -> None:
    with connect(endpoint) as store:
        md = Metadata(store, prefix="labels/")
        md.define_type("Job", kind="execution")
        for name, tags in (("a", {"synod.param.python": "3.10"}), ("b", {})):
            job = md.put_execution("Job", name=name)
            md.log_params(job, {"python": 3.1})
            md.tag(job, tags)
    command = ("runs", "--prefix", "labels/", "Job")
    assert [each["params"] for each in run(*command, "--json")["items"]] == [{"python": "3.1"}, {"python": "3.10"}]
    heading, line = run(*command, "params.python = '3.10'", "--param", "python").splitlines()
    assert (heading.split()[-2:], line.split()[-2:]) == (["python", "TAGS"], ["3.10", "-"])
    assert "parameter     python = 3.10\n" in run("show", "--prefix", "labels/", "Job:a")


def test_a_metric_and_a_parameter_of_one_name_have_different_headings(run: Run, endpoint: str) -> None:
    with connect(endpoint) as store:
        md = Metadata(store, prefix="twins/")
        with md.execution("synod.run", params={"lr": 0.5, "seed": 1}) as job:
            job.log(0, {"lr": 0.25})
    heading, line = run("runs", "--prefix", "twins/", "-p", "lr", "-p", "seed").splitlines()
    assert heading.split()[-4:-1] == ["metrics.lr", "params.lr", "seed"]
    assert line.split()[-4:-1] == ["0.25", "0.5", "1"]


def test_runs_are_printed_with_their_metrics(run: Run) -> None:
    heading, line = run("runs", "Train", "metrics.loss < 1", "--order-by", "metrics.loss.min").splitlines()
    assert heading.split()[-2:] == ["loss", "TAGS"]
    assert "0.5" in line.split()
    (found,) = run("runs", "--metric", "loss", "--json")["items"]
    assert found["metrics"]["loss"]["last"] == 0.5
    assert run("metrics", "Train:t1").splitlines()[1].split() == ["loss", "0.5", "1", "0.5", "1", "0.5", "1"]
    assert [point["value"] for point in run("metrics", "Train:t1", "loss", "--json")] == [0.5]
    assert run("metrics", "Train:t1", "loss", "--plot").count("*") == 1
    assert "name it" in run("metrics", "Train:t1", "--plot", status=2)


@pytest.mark.parametrize("command", ["runs", "find"])
def test_an_empty_result_is_explained_if_the_filter_has_a_mistyped_name(run: Run, command: str, caplog) -> None:
    run(command, "Train", "metrics.loss > 9")
    assert not caplog.text
    run(command, "Train", "metrics.los < 9")
    assert "no metric is called 'los' (did you mean 'loss'?)" in caplog.text


def test_runs_are_found_by_the_names_that_python_uses_and_marked_when_deleted(run: Run, endpoint: str) -> None:
    def command(*arguments: str, status: int = 0) -> Any:
        return run(*arguments, "--prefix", "names/", status=status)

    with connect(endpoint) as store:
        md = Metadata(store, prefix="names/")
        md.define_type("Job", kind="execution")
        for name, experiment in (("it's", "sweep"), ("twin", "sweep"), ("twin", "Job")):
            with md.execution("synod.run", name=name, context=experiment, params={"lr": 0.25}) as last:
                last.log(0, {"val/loss": 1.5})
                last.log(1, {"val/loss": 2.5})
        shown = ("-m", "metrics.val/loss", "-m", "val/loss.min", "-p", "params.lr")
        lines = command("runs", "sweep", "metrics.val/loss > 2 OR name = 'x'", *shown).splitlines()[1:]
        assert [line.split()[-4:-1] for line in lines] == [["2.5", "1.5", "0.25"]] * 2
        assert command("runs", "Job", "--json")["items"] == []
        assert [each["id"] for each in command("runs", "-e", "Job", "--json")["items"]] == [last.id]
        assert "no experiment and no" in command("runs", "swep", status=2)
        assert "has no output" in command("logs", "it's")
        assert "val/loss" in command("metrics", "it's")
        assert "several runs are called" in command("logs", "twin", status=2)
        assert command("logs", "twin", "-e", "Job", "--json")["id"] == last.id
        sweep = md.by_name("synod.experiment", "sweep")
        store.call(lambda inner: set_experiment_deleted(md._inner(inner).backend, sweep.id, deleted=True))
    assert command("logs", "twin", "--json")["id"] == last.id
    for listing in (["runs"], ["runs", "sweep"], ["ls", "synod.run"]):
        assert command(*listing).count("COMPLETE (deleted)") == 2


def test_tags_aliases_and_states_are_changed(run: Run) -> None:
    assert run("tag", "Train:t1", "stage=a=b", "old=x").splitlines()[1:] == ["old    x", "stage  a=b"]
    assert run("tag", "Train:t1", "--remove", "old", "--json") == {"stage": "a=b"}
    assert "tag           stage = a=b" in run("show", "Train:t1")
    assert "NAME=TEXT" in run("tag", "Train:t1", "stage", status=2)
    assert "Data:iris" in run("alias", "candidate", "Data:iris")
    assert set(run("alias", "--json")) == {"prod", "candidate"}
    assert run("alias", "candidate", "--remove", "--json") == {}
    assert "is ARCHIVED" in run("archive", "Model:m1")
    assert "is LIVE" in run("archive", "Model:m1", "--undo")
    (draft,) = run("versions", "halves", "--json")
    assert "halves@1.0.0 is PUBLISHED" in run("publish", str(draft["id"]))
    assert "which it produced" in run("delete", "Train:t1", status=5)


def test_a_curve_keeps_its_extremes_and_says_what_it_leaves_out() -> None:
    points = [Point(step, 1e308 if step == 500 else -1e308 if step == 501 else 0.0) for step in range(1000)]
    lines = plot_lines([*points, Point(1000, math.nan)])
    assert (lines[0].count("*"), lines[15].count("*")) == (1, 1)
    assert lines[-1] == "1 of 1001 points are not finite, and not drawn"
    assert plot_lines([Point(1, math.inf)]) == ["there is no finite value to draw"]


def test_lineage_is_a_tree_or_a_graph(run: Run) -> None:
    lines = run("lineage", "prod", "--direction", "up").splitlines()
    assert [line.split(" (")[0] for line in lines] == ["Model:m1", "└─ Train:t1", "   └─ [train] Data:iris"]
    graph = run("lineage", "prod", "--dot")
    assert graph.startswith("digraph lineage {")
    assert graph.count("->") == 2
    assert len(run("lineage", "prod", "--json")["nodes"]) == 3


def test_history_and_versions_are_tables(run: Run) -> None:
    lines = run("history", "Data:iris").splitlines()
    assert 'custom: null → {"seen": true}' in lines[1]
    assert "created" in lines[2]
    assert "1.0.0    PUBLISHED" in run("versions", "hospital")
    assert "DRAFT" in run("versions", "hospital")
    assert "dataset  hospital  1.0.0" in run("versions")


def test_the_audit_log_and_the_checker_have_commands(run: Run) -> None:
    assert "tester\tupdate" in run("audit", "Data:iris")
    assert "no faults" in run("check")


def test_an_import_from_mlflow_lists_its_tables(run: Run, tmp_path: Path) -> None:
    place = mlflow_database(tmp_path / "mlflow.db")
    printed = run("import", "mlflow", place, "--prefix", "imported/", "--artifacts-from", str(tmp_path / "none"))
    assert "table runs: 4 of 4 rows imported" in printed
    assert "left out: 5 × directories of artifacts: there is no directory" in printed
    assert "apply only to mlflow" in run("import", "mlmd", place, "--copy-artifacts", status=2)


def test_errors_are_reported_with_an_exit_status(run: Run) -> None:
    assert "position 12" in run("find", "Model", "properties. > 1", status=2)
    assert "nothing is called" in run("show", "unknown", status=3)
    assert json.loads(run("show", "Data:unknown", "--json", status=3))["error"] == "NotFound"
    assert "no such type is called 'Nothing'" in run("ls", "Nothing", status=2)


def test_a_tree_marks_repeated_nodes_and_terminates_on_cycles() -> None:
    with connect("memory:") as store:
        md = Metadata(store)
        md.define_type("D")
        md.define_type("E", kind="execution")
        data, other = md.put_artifact("D", name='a "quoted"\\name'), md.put_artifact("D", name="b")
        for name in ("one", "two"):
            made = md.put_execution("E", name=name)
            md.put_input(made, data)
            md.put_output(made, other)
        md.put_output(made, data)
        found = md.lineage(data, direction="down")
    lines = tree(found)
    assert len(lines) == 6
    assert sum("D:b" in line for line in lines) == 2
    graph = dot(found)
    assert "a &quot;quoted&quot;\\name" in graph
    assert '\\"quoted\\"\\\\name' in graph


def test_svg_without_graphviz_fails_with_advice(monkeypatch) -> None:
    monkeypatch.setattr("synod.metadata.query.rendering.graphs.shutil.which", lambda _name: None)
    with pytest.raises(NoGraphviz, match="install Graphviz"):
        svg("digraph {}")


@pytest.mark.skipif(shutil.which("dot") is None, reason="Graphviz is not installed")
def test_svg_is_rendered_with_graphviz(run: Run, tmp_path: Path) -> None:
    run("lineage", "prod", "--svg", str(tmp_path / "lineage.svg"))
    assert "Data" in (tmp_path / "lineage.svg").read_text()


@pytest.mark.skipif(shutil.which("dot") is None, reason="Graphviz is not installed")
def test_a_graph_escapes_any_name() -> None:
    names = ["<b>bold</b> & more", "tab\tand\x01control\nline", 'quote " and \\ \\n', "日本", "]>;"]
    with connect("memory:") as store:
        md = Metadata(store)
        md.define_type("<D&>", properties={"p<": str})
        md.define_type("E", kind="execution")
        run = md.put_execution("E")
        for name in names:
            md.put_output(run, md.put_artifact("<D&>", name=name, properties={"p<": name}), role=name)
        picture = svg(dot(md.lineage(run, direction="down")))
    texts = ["".join(each.itertext()) for each in ET.fromstring(picture).iter() if each.tag.endswith("}text")]
    assert texts.count("<D&>") == len(names)
    for name in ("<b>bold</b> & more", "tab\N{REPLACEMENT CHARACTER}and", "日本", "]>;"):
        assert any(name in text for text in texts), name


def test_promotions_are_made_followed_and_rolled_back(run: Run, endpoint) -> None:
    with connect(endpoint) as store:
        md = Metadata(store, prefix="promoted/")
        for _ in range(5):
            md.publish(md.draft("model", "net"))

    def call(*arguments, status=0):
        return run(*arguments, "--prefix", "promoted/", status=status)

    for number in "45":
        assert f"synod.model:net@{number}" in call("alias", "net@production", number)
    assert "no version net@6" in call("alias", "net@production", "6", status=3)
    call("rollback", "net@production", "--if-current", "4", status=4)
    assert call("rollback", "net@production") == "net@production points at net@4 again, instead of net@5\n"
    assert "had no target before" in call("rollback", "net@production", status=5)
    assert [each["after_name"] for each in call("promotions", "net@production", "--json")] == [
        "net@4",
        "net@5",
        "net@4",
    ]
    assert call("audit").splitlines()[-1].split("\t")[3::2] == ["rollback", "net@production"]
    call("stage", "4", "production", status=2)
    call("stage", "net@4", "production")
    assert "v4 None → Production" in call("promotions", "net")
    assert (
        call("promotions", "net", "--stage", "production", "--watch", "--count", "1", "--json")["after_name"] == "net@4"
    )


@pytest.mark.heavy
def test_a_metric_that_is_named_like_a_statistic_is_printed_alone(run: Run, endpoint: str) -> None:
    with connect(endpoint) as store, Metadata(store, prefix="dotted/").execution("synod.run") as training:
        training.log(0, {"grad": 1.0, "grad.max": 2.0})
    for name, printed in (("grad.max", ["grad.max"]), ("grad.min", ["grad"]), ("metrics.", [])):
        (row,) = run("runs", "-m", name, "--json", "--prefix", "dotted/")["items"]
        assert list(row["metrics"]) == printed


@pytest.fixture
def models(endpoint: str, tmp_path: Path, monkeypatch) -> tuple[str, str]:
    """Log three versions: one is scored again later, one is validated after its save, and one keeps its value."""
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    prefix, weights = f"{tmp_path.name}/", tmp_path / "weights"
    weights.write_text("w")
    with synod.start_run("fit", endpoints=endpoint, prefix=prefix) as job:
        job.log_model(weights, name="net", metrics={"acc": 0.1})
        job.log_model(weights, name="net", step=1)
        job.log({"acc": 0.2}, step=1)
        job.log_model(weights, name="net", metrics={"acc": 0.3})
    with connect(endpoint) as store:
        Metadata(store, prefix=prefix).log_metrics("net@1", {"acc": [(0, 0.9)]})
    return "--prefix", prefix


def test_all_commands_agree_on_the_metrics_of_a_version(run: Run, models: tuple[str, str]) -> None:
    expected = {"net@1": {"acc": 0.9}, "net@2": {"acc": 0.2}, "net@3": {"acc": 0.3}}
    answers = {
        "versions": run("versions", "net", "--json", *models),
        "show": [run("show", name, "--json", *models)["object"] for name in expected],
        "find": run("find", "synod.model", "id > 0", "--json", *models)["items"],
        "ls": run("ls", "synod.model", "--json", *models)["items"],
        "lineage": run("lineage", "synod.run:fit", "--json", *models)["nodes"],
    }
    for command, found in answers.items():
        assert {each["name"]: each.get("metrics") for each in found if "version" in each} == expected, command
    for name, metrics in expected.items():
        assert f"metric        acc = {metrics['acc']}\n" in run("show", name, *models)

    for metric in ([], ["acc"]):
        assert "has no points of acc; synod md show" in run("metrics", "net@3", *metric, *models)
        assert "no points" not in run("metrics", "net@1", *metric, *models)
    revision = run("show", "net@3", "--json", *models)["revision"]
    assert f" --at {revision} prints" in run("metrics", "net@3", "--at", str(revision), *models)


def test_a_listing_reads_curves_only_up_to_its_old_versions(
    run: Run, endpoint: str, models: tuple[str, str], tmp_path, monkeypatch
) -> None:
    # An earlier release recorded no scoring.
    monkeypatch.setattr(SavedVersions, "add", lambda _self, _model, _id, checkpoint, _given: (checkpoint, {}))
    with synod.start_run("long", endpoints=endpoint, prefix=models[1]) as job:
        job.log_model(tmp_path / "weights", name="bare", step=1)
    with connect(endpoint) as store:
        Metadata(store, prefix=models[1]).log_metrics(job.id, {"loss": [(1, 0.5), (2, 0.4)]})
    steps, batches = set(), SeriesReader.batches

    async def record(*arguments, **bounds):
        async for batch in batches(*arguments, **bounds):
            steps.update(point.step for point in batch)
            yield batch

    monkeypatch.setattr(SeriesReader, "batches", record)
    (found,) = run("ls", "synod.model", "--limit", "1", "--json", *models)["items"]
    assert (found["metrics"], steps) == ({"loss": 0.5}, {1})


def test_a_query_of_versions_compares_their_scores(run: Run, endpoint: str, models, tmp_path) -> None:
    found = run("find", "synod.model", "metrics.acc > 0.25", "--json", *models)["items"]
    assert [each["name"] for each in found] == ["net@1", "net@3"]

    with synod.start_run("again", endpoints=endpoint, prefix=models[1]) as job:
        version = job.log_model(tmp_path / "weights", name="net", metrics={"f1": 0.7})
    for type_name in ("synod.model", "-"):
        for query in (["metrics.f1 > 0.5"], ["--order-by", "-metrics.f1"]):
            assert run("find", type_name, *query, "--json", *models)["items"][0]["id"] == version.id
        assert "did you mean 'f1'" in run("find", type_name, "--order-by", "metrics.f11", *models, status=2)


def test_a_download_into_a_positional_directory_names_the_option(run: Run, models: tuple[str, str]) -> None:
    assert "target='my out' (--to 'my out')" in run("download", "net@1", "my out", *models, status=2)


def test_a_lineage_leaves_out_manifests(run: Run, models: tuple[str, str]) -> None:
    assert "synod.content" not in run("lineage", "net@1", *models) + run("lineage", "net@1", "--dot", *models)


def test_files_do_not_crowd_runs_out_of_a_report() -> None:
    labels = ["synod.run:a", *(f"synod.file:{number}.png" for number in range(11)), "synod.run:b"]
    lines = list(describe_deletion(Deletion(dry_run=True, deleted=dict(enumerate(labels)))))
    assert lines[:2] == ["synod.run:b would be deleted", "synod.run:a would be deleted"]
    assert lines[-1] == "and 3 more: 13 in all, including 11 files"
