"""Every call reads a version's number and a run's id in the same way."""

from contextlib import nullcontext

import pytest

import synod
from synod.metadata import AliasMoved, NotFound
from synod.metadata.model import SERIAL_BITS
from synod.metadata.tracking import connections

FORMS = {
    "id": lambda run: run.id,
    "id as text": lambda run: f"{run.id}\n",
    "number": lambda run: run.id % (1 << SERIAL_BITS),
    "number as text": lambda run: str(run.id % (1 << SERIAL_BITS)),
    "as in the console": lambda run: f"#{run.id % (1 << SERIAL_BITS)}",
    "padded": lambda run: f"{run.id:032x}",
    "MLflow's": lambda run: run.mlflow_id.upper(),
}


@pytest.fixture
def where(md, store, tmp_path, monkeypatch):
    """The arguments with which a top-level function reaches the store."""
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(store, "close", lambda: None)
    monkeypatch.setattr(connections, "Store", lambda *_: store)
    return {"endpoints": "memory:", "prefix": md._prefix}


@pytest.mark.heavy
@pytest.mark.parametrize("form", FORMS)
def test_every_call_takes_a_run_in_every_form(lab, where, tmp_path, form):
    (notes := tmp_path / "notes.txt").write_text("notes")
    with synod.start_run(params={"lr": 1}, **where) as run:
        run.log_artifact(notes)
    ref = FORMS[form](run)
    assert lab.get(ref).mlflow_id == lab.lookup(ref).external_id == run.mlflow_id
    lab.tag(ref=ref, tags={"a": "b"})
    lab.log_metrics(ref, {"loss": [(0, 1.0)]})
    assert (lab.params(ref), lab.tags(ref)["a"], len(list(lab.metric(ref, "loss")))) == ({"lr": 1}, "b", 1)
    assert list(lab.summaries(iter([ref]))) == [run.id]
    assert synod.download(ref, "notes.txt", **where).read_text() == "notes"
    with lab.load() as load:
        load.put_input(ref, load.put_artifact("Data"))
    with lab.resume(ref, reopen=True) as resumed, lab.execution("Train", parent=ref):
        assert resumed.id == run.id
    with synod.start_run(resume=ref, reopen=True, **where) as resumed, synod.start_run(parent=ref, **where):
        assert resumed.mlflow_id == run.mlflow_id
    assert len(lab.child_runs(ref)) == 2
    assert run.id in lab.delete(ref, cascade=True).deleted


def test_an_unknown_id_names_no_run(lab, where):
    data = lab.put_artifact("Data")
    for ref in ("f" * 32, "#999999", 999999, data.id % (1 << SERIAL_BITS)):
        with pytest.raises(NotFound):
            lab.delete(ref)
    with pytest.raises(NotFound):
        synod.start_run(resume="f" * 32, **where)
    with pytest.raises(NotFound, match="key="):
        synod.start_run(resume="job-7", **where)


def test_a_run_knows_its_mlflow_id_before_it_reaches_the_store(where):
    with synod.start_run(offline=True, **where) as run:
        assert (run.id, run.mlflow_id) == (0, run.ref)


def test_a_number_after_an_alias_is_a_version_of_its_asset(md, where, caplog):
    other, *versions = [md.publish(md.draft("model", name)) for name in ("other", "net", "net", "net", "net")]
    for ref, number in [(4, 4), ("3", 3), (versions[0].id, 1), (str(versions[1].id), 2), ("net", 4)]:
        md.alias("net@production", ref)
        assert md.resolve("net@production") == synod.set_alias("net@best", ref, **where) == versions[number - 1]
    with pytest.raises(NotFound, match="no version net@6"):
        md.alias("net@production", "6")
    with pytest.raises(AliasMoved):
        md.alias("net@production", 1, if_current=3)
    md.alias("net@production", 1, if_current=4)
    assert not caplog.records
    md.alias("net@production", other)
    assert "'other@1', which is not a version of 'net'" in caplog.text
    serial = str(other.id % (1 << SERIAL_BITS))
    with pytest.raises(NotFound, match="no model or data set is called 'nett'"):
        md.alias("nett@production", serial)
    md.alias("nett@production", f"#{serial}")
    md.alias("nett@production", str(other.id))
    md.publish(md.draft("dataset", "rows"))
    md.alias("rows@best", "1.0.0")
    assert md.resolve("rows@best").name == "rows@1.0.0"


def test_the_top_level_functions_follow_an_alias(md, where, store, monkeypatch):
    monkeypatch.setattr("synod.metadata.api.fluent.Store", lambda *_: nullcontext(store))
    for number in (1, 2):
        md.publish(md.draft("model", "net"))
        synod.set_alias("net@production", number, **where)
    moves = synod.watch_promotions("net@production", **where)
    assert next(moves).after_name == "net@2"
    assert synod.rollback("net@production", **where).revision == synod.promotions("net", **where)[0].revision
    assert next(moves).action == "rollback"
    moves.close()


def test_the_number_of_a_version_as_text_names_no_other_artifact(md):
    version = md.publish(md.draft("model", "net"))
    serial = str(version.id % (1 << SERIAL_BITS))
    for call in (md.archive, lambda ref: md.set_stage(ref, "Production")):
        with pytest.raises(NotFound):
            call(serial)
    md.alias("best", serial)  # as `synod md alias` has always read it
    assert md.get(f"#{serial}") == md.lookup(serial) == md.resolve("best") == version


def test_a_model_that_is_named_after_a_run_does_not_hide_it(md, where):
    with synod.start_run(params={"lr": 1}, **where) as run:
        model = md.publish(md.draft("model", run.mlflow_id))
    assert (md.get(run.mlflow_id).id, md.resolve(run.mlflow_id)) == (run.id, model)
