"""A run and a model with one name, mistyped names in filters, and results that are empty for a reason."""

import json

import pytest
from click.testing import CliRunner

import synod
from synod.cli import main
from synod.metadata import StaleRevision
from synod.metadata.metrics.summaries import SummaryStore
from synod.metadata.query import suggestions

pytestmark = pytest.mark.heavy


def command(*arguments, status=0):
    result = CliRunner().invoke(main, ["md", *arguments])
    assert result.exit_code == status, result.output
    return result


@pytest.fixture
def endpoints(tmp_path, monkeypatch):
    url = f"file:{tmp_path / 'store'}"
    monkeypatch.setenv("SYNOD_ENDPOINTS", url)
    (tmp_path / "weights").write_text("1")
    with synod.start_run("resnet", params={"lr": 0.1}) as run:
        run.log_metrics({"loss": 0.5})
        run.log_artifact(b"fine", "report.txt")
        run.log_model(tmp_path / "weights", name="resnet")
        run.log_model(tmp_path / "weights", name="other")
    return url


def test_a_download_of_a_run_asks_for_the_name_of_a_file(endpoints):
    with synod.start_run("explain") as run:
        run.log_artifact(b"fine", "report.txt")
    for ref in ("explain", "synod.run:explain", run.id):
        with pytest.raises(synod.NotFound, match=r"name one of its files, or '\.' for all \(available: report.txt"):
            synod.download(ref)
    synod.start_run("explain").finish()
    with pytest.raises(synod.NotFound):
        synod.download("explain")


def test_metrics_and_files_are_those_of_the_run_that_is_named_like_its_model(endpoints):
    assert list(json.loads(command("metrics", "resnet", "--json").stdout)) == ["loss"]
    assert synod.download("resnet", "report.txt").read_text() == "fine"
    assert synod.download("resnet").read_text() == "1"


def test_a_model_with_metrics_of_its_own_keeps_its_name(endpoints):
    with synod.connect(endpoints) as store:
        md = synod.Metadata(store)
        md.log_metrics(md.lookup("resnet"), {"acc": [(0, 0.9)]})
    result = command("metrics", "resnet", "--json")
    assert list(json.loads(result.stdout)) == ["acc"]
    assert "synod.run:resnet" in result.stderr


def test_a_models_points_are_read_at_a_revision_without_summaries(endpoints, monkeypatch):
    async def refuse(*_):
        raise StaleRevision("the revision precedes the upgrade to summaries")

    with synod.connect(endpoints) as store:
        md = synod.Metadata(store)
        md.log_metrics(md.lookup("resnet"), {"acc": [(0, 0.9)]})
        revision = md.revision()
    monkeypatch.setattr(SummaryStore, "with_summaries", refuse)
    assert json.loads(command("metrics", "resnet", "acc", "--at", str(revision), "--json").stdout)[0]["value"] == 0.9


def test_a_name_of_a_run_and_a_model_tags_neither(endpoints):
    assert "synod.run:resnet" in command("tag", "resnet", "c=d", status=2).stderr
    assert json.loads(command("tag", "resnet@1", "--json").stdout) == {}
    for ref in ("resnet@latest", "synod.run:resnet", "other"):
        assert json.loads(command("tag", ref, "a=b", "--json").stdout)["a"] == "b"


def test_a_command_that_takes_the_model_mentions_the_run(endpoints):
    for name, status in (("show", 0), ("lineage", 0), ("delete", 2)):
        assert "synod.run:resnet" in command(name, "resnet", status=status).stderr
    assert not command("show", "other").stderr


def test_a_filter_on_a_name_that_no_run_has_warns(endpoints, caplog):
    assert synod.runs(filter="metrics.loss > 1 AND params.absent IS NULL").empty
    assert not caplog.text
    assert synod.runs(filter="metrics.los < 1 OR params.lrr = 0.1").empty
    assert "did you mean 'loss'" in caplog.text
    assert "did you mean 'lr'" in caplog.text


def test_the_search_for_a_mistyped_name_is_bounded(endpoints, caplog, monkeypatch):
    monkeypatch.setattr(suggestions, "HINT_ENTRIES_MAX", 2)
    synod.start_run(params={"a": 1, "b": 2}).finish()
    assert synod.runs(filter="params.lrr = 0.1").empty
    assert not caplog.text


def test_curves_without_points_have_the_usual_columns(endpoints):
    with synod.start_run() as run:
        pass
    empty, full = (synod.get_run(each).curves().to_pandas() for each in (run, "resnet"))
    assert empty.empty
    assert list(empty.columns) == list(full.columns)


def test_a_number_in_place_of_points_is_explained():
    with synod.connect("memory:") as store:
        md = synod.Metadata(store)
        md.define_type("Model")
        model = md.put_artifact("Model")
        with pytest.raises(synod.InvalidValue, match=r"\[\(0, 0.9\)\]"):
            md.log_metrics(model, {"acc": 0.9})


def test_sync_says_why_it_skips_a_run(tmp_path):
    with synod.start_run(offline=True, endpoints=f"file:{tmp_path / 'store'}"):
        assert "still running" in command("sync").stderr
        assert not command("sync", "--list").stderr
        assert json.loads(command("sync", "--json").stdout)[0]["problems"] == []


def test_sync_does_not_warn_of_a_run_that_uploads_for_itself(tmp_path):
    with synod.start_run(endpoints=f"file:{tmp_path / 'store'}"):
        assert not command("sync").stderr


@pytest.mark.parametrize("source", ["params.lr > '0.01'", "NOT params.lr <= '0.01' OR name = 'resnet'"])
def test_an_order_against_a_number_in_quotes_is_refused(endpoints, source):
    assert "write 0.01 without quotes" in command("runs", "-", source, status=2).output
    pytest.importorskip("pandas")
    with pytest.raises(synod.FilterError, match=r"write 0\.01 without quotes"):
        synod.runs(filter=source)
    assert synod.runs(filter="params.lr > 'a' OR params.lr = '0.2'").empty


@pytest.mark.parametrize("arguments", [("delete", "twin", "--dry-run"), ("tag", "twin", "a=1")])
def test_a_change_is_refused_if_a_model_and_a_run_have_its_name(endpoints, tmp_path, arguments):
    (weights := tmp_path / "weights").write_text("1")
    with synod.start_run("twin") as run:
        run.log_model(weights, name="twin")
    refusal = command(*arguments, status=2).output
    assert "synod.model:twin@1" in refusal
    assert "synod.run:twin" in refusal
    assert "twin@1" in command("show", "twin").stdout


def test_the_bare_name_of_an_experiment_gets_the_spelling_that_works(endpoints):
    assert "write 'synod.experiment:default'" in command("show", "default", status=3).output
    assert "experiment" not in command("show", "unknown", status=3).output
    with synod.connect(endpoints) as store:
        md = synod.Metadata(store)
        with pytest.raises(synod.NotFound, match=r"write 'synod\.experiment:default'"):
            md.update("default", name="first")
        assert md.update("synod.experiment:default", name="first").name == "first"


def test_a_version_in_the_place_of_a_run_names_the_run_that_produced_it(endpoints):
    with pytest.raises(synod.InvalidValue, match=f"not a run; it is an output of the run {synod.get_run('resnet').id}"):
        synod.get_run("other@1")


def test_a_frame_stands_for_its_runs_and_not_for_its_column_names(endpoints):
    pytest.importorskip("pandas")
    frame = synod.runs()
    with synod.connect(endpoints) as store:
        md = synod.Metadata(store)
        for given in (frame, frame.reset_index(), md.find("synod.run").to_pandas()):
            assert md.curves(given).to_pandas()["value"].tolist() == [0.5]
            assert list(md.summaries(given)) == list(frame.index)


def test_a_frame_with_a_column_for_each_run_stands_for_those_runs(endpoints):
    pd = pytest.importorskip("pandas")
    run = synod.get_run("resnet")
    with synod.connect(endpoints) as store:
        assert list(synod.Metadata(store).summaries(pd.DataFrame({run.id: [0.5]}))) == [run.id]


def test_an_experiment_in_the_place_of_a_run_gets_no_spelling_that_fails_too(endpoints):
    with pytest.raises(synod.NotFound, match="'default' is an experiment, not a run") as caught:
        synod.get_run("default")
    assert "synod.experiment:" not in str(caught.value)


def test_show_prints_the_value_that_counts_once_for_each_metric(endpoints):
    with synod.connect(endpoints) as store:
        synod.Metadata(store).log_metrics("other@1", {"acc": [(0, 0.9)], "loss": [(0, 0.25)]})
    for ref, expected in (("other@1", ["acc = 0.9", "loss = 0.25"]), ("synod.run:resnet", ["loss = 0.5"])):
        lines = command("show", ref).stdout.splitlines()
        assert sorted(line[14:] for line in lines if line.startswith("metric")) == expected


def test_content_that_is_no_file_gets_the_call_that_works(endpoints):
    pd = pytest.importorskip("pandas")
    run = synod.get_run("resnet")
    for content, advice in [
        ({"f1": 0.8}, "json.dumps(value).encode()"),
        (pd.DataFrame({"a": [1]}), "frame.to_csv().encode()"),
        ("precision 0.9\nrecall 0.8", "text.encode()"),
        ("x" * 5000, "text.encode()"),
        ("epoch 1\n\0", "text.encode()"),
    ]:
        with pytest.raises(synod.InvalidValue) as caught:
            run.log_artifact(content, "report")
        assert advice in str(caught.value)
        assert len(str(caught.value)) < 500
