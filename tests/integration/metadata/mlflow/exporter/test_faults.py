"""The export through rate limits, lost answers and outages, and to databases that refuse values."""

import itertools
import sqlite3
from contextlib import closing

import pytest

from tests.integration.metadata.mlflow.exporter.answers import read_answers
from tests.integration.metadata.mlflow.exporter.gateway import LOST, gateway

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.fixture
def filled(site, monkeypatch):
    """A store that needs each kind of write."""
    from mlflow.entities import LoggedModelOutput

    monkeypatch.setattr("synod.metadata.mlflow.exporter.retries.PAUSE_FIRST_S", 0.001)
    with site.start_run("one", experiment="e", params={"lr": 1}) as run:
        run.log({"loss": 1})
        run.log_input(site.md.publish(site.md.draft("dataset", "rows", uri="/rows", digest="d")))
        for name in "abc":
            run.log_artifact(name.encode(), name)
            run.log_model(site.new_file("weights", name), "net", aliases="best", keep=1)
    site.md.set_stage("net@3", "Production")
    info = site.ours.get_run(site.md.get(run.id).mlflow_id).info
    model = site.ours.create_logged_model(info.experiment_id, "model", info.run_id, params={"depth": "3"})
    site.ours.log_outputs(info.run_id, [LoggedModelOutput(model.model_id, 0)])
    return site


@pytest.mark.peers
@pytest.mark.parametrize("pattern", [(429, None), (LOST, None, None), (503, None, None)], ids=["429", "lost", "503"])
def test_every_request_fails_at_first_and_nothing_is_copied_twice(filled, pattern):
    faults = {}
    with gateway(filled.server, lambda *request: next(faults.setdefault(request, itertools.cycle(pattern)))) as url:
        report = filled.export(url)
    assert "refuses" not in str(report)
    theirs = read_answers(filled.server)
    (run,), (model,) = theirs["runs"].values(), theirs["logged"].values()
    assert run["files"].items() >= {name: name for name in "abc"}.items()
    assert [len(each) for each in (run["curves"]["loss"], run["datasets"], run["outputs"], model["params"])] == [1] * 4
    net = theirs["models"]["net"]
    assert (list(net["versions"]), net["aliases"], net["latest"]) == (["3"], {"best": "3"}, {"Production": "3"})


@pytest.mark.peers
def test_an_outage_a_denial_and_an_endless_rate_limit_stop_it_and_a_large_file_does_not(filled, monkeypatch):
    for limit in ("OUTAGE_S", "RATE_LIMIT_S"):
        monkeypatch.setattr(f"synod.metadata.mlflow.exporter.retries.{limit}", 0.05)

    def export(route, status):
        with gateway(filled.server, lambda request, _: status if route in request else None) as url:
            return filled.export(url, status=1)

    for fault in (("search", 503), ("runs/create", 503), ("runs/create", 429), ("log-batch", 403), ("PUT", 401)):
        assert "the export has stopped" in export(*fault)["stderr"]
    (failure,) = export("/artifacts/b", 413)["failed"]
    assert "the file 'b'" in failure
    assert filled.export()["added"] == {}
    assert "b" in [each.path for each in filled.theirs.list_artifacts(filled.copy_of("one").info.run_id)]


@pytest.mark.parametrize("database", [pytest.param("sqlite", marks=pytest.mark.peers), "postgresql", "mysql"])
def test_a_value_that_the_database_refuses_is_reported_and_the_rest_arrives(site, database, request):
    if database == "sqlite":  # the others enforce this themselves
        with closing(sqlite3.connect(request.getfixturevalue("sqlite_server")[1])) as db:
            for event in ("INSERT", "UPDATE"):
                refusal = "WHEN length(NEW.name) > 250 BEGIN SELECT RAISE(ABORT, 'too long'); END"
                db.execute(f"CREATE TRIGGER on_{event} BEFORE {event} ON runs {refusal}")
    for name in ("x" * 255, "after"):
        with site.start_run(name, params={"K": 1, "k": 2, "zero": "a\0b"}, tags={"T": "3", "t": "4"}) as run:
            run.log({"loss": 5, "Loss": 6})
            for model in ("org/bert", "org_bert", "ORG_BERT"):
                run.log_model(site.new_file("weights", model), model)
    report = site.export()
    assert "tags.mlflow.runName: MLflow refuses it" in str(report)
    for data in (site.copy_of(name).data for name in ("x" * 250, "after")):
        assert {*data.params.values(), *data.tags.values(), *data.metrics.values()} >= {"1", "2", "3", "4", 5, 6}
        assert ("zero" in data.params) != ("params.zero" in str(report))
    assert (site.export()["added"], len(site.theirs.search_model_versions())) == ({}, 6)
