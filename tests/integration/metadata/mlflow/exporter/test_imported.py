"""The export to the server from which the store was imported, after both sides have gone on."""

import httpx
import pytest

from tests.integration.metadata.mlflow.exporter.answers import read_answers

pytestmark = [pytest.mark.slow, pytest.mark.peers, pytest.mark.timeout(1800)]


def describe(client, run, model, text):
    """Set every kind of value."""
    client.set_experiment_tag(run.experiment_id, "note", text)
    client.set_tag(run.run_id, "note", text)
    client.update_run(run.run_id, name=text)
    client.log_text(run.run_id, text, "notes.txt")
    client.set_logged_model_tags(model, {"note": text})
    client.set_registered_model_tag("net", "note", text)
    client.update_registered_model("net", text)
    client.set_model_version_tag("net", "1", "note", text)
    client.update_model_version("net", "1", text)


def without_marks(value):
    if not isinstance(value, dict):
        return value
    return {key: without_marks(each) for key, each in value.items() if not key.startswith("synod.")}


@pytest.fixture
def imported(site, sqlite_server):
    """A run and a logged model. MLflow has changed or deleted everything since the import."""
    client = site.theirs
    run = client.create_run(client.create_experiment("e")).info
    model, dropped = (client.create_logged_model(run.experiment_id, name, run.run_id).model_id for name in "ab")
    client.log_model_artifact(model, site.new_file("MLmodel", f"model_id: {model}\n"))
    for name in ("net", "gone"):
        client.create_registered_model(name)
        for _ in range(3):
            client.create_model_version(name, f"models:/{model}", model_id=model)
    for alias in ("production", "withdrawn"):
        client.set_registered_model_alias("net", alias, 1)
    describe(client, run, model, "imported")
    site.command("import", "mlflow", f"sqlite:///{sqlite_server[1]}", "--copy-artifacts")
    describe(client, run, model, "newer in MLflow")
    client.log_model_artifact(model, site.new_file("MLmodel", "edited"))
    client.set_terminated(run.run_id)
    client.rename_experiment(run.experiment_id, "renamed")
    client.set_registered_model_alias("net", "production", 2)
    client.transition_model_version_stage("net", "1", "Production")
    client.delete_registered_model_alias("net", "withdrawn")
    client.delete_model_version("net", "3")
    client.delete_registered_model("gone")
    client.delete_logged_model(dropped)
    return run, model


def test_what_was_only_imported_is_left_alone_and_reported(site, imported):
    before = read_answers(site.server)
    for _ in range(2):
        report = site.export()
        assert (report["added"], report["moved"], len(report["left_alone"])) == ({}, [], 17)
        assert "aliases.production was imported as '1', and stays '2'" in str(report["left_alone"])
    assert without_marks(read_answers(site.server)) == before


def test_an_imported_file_that_was_deleted_there_stays_deleted(site, imported):
    run, _ = imported
    path = run.artifact_uri.removeprefix("mlflow-artifacts:/")
    httpx.delete(f"{site.server}/api/2.0/mlflow-artifacts/artifacts/{path}/notes.txt", timeout=60).raise_for_status()
    site.ours.log_text(run.run_id, "new", "new.txt")
    assert "'notes.txt' was deleted in MLflow" in str(site.export()["left_alone"])
    assert [each.path for each in site.theirs.list_artifacts(run.run_id)] == ["new.txt"]


def test_files_that_were_logged_between_two_imports_are_exported(site, sqlite_server):
    run = site.theirs.create_run("0").info.run_id
    site.theirs.log_text(run, "old", "notes.txt")
    importing = ("import", "mlflow", f"sqlite:///{sqlite_server[1]}")
    site.command(*importing, "--copy-artifacts")
    for name in ("notes.txt", "added.txt"):
        site.ours.log_text(run, "written in Synod", name)
    site.theirs.set_tag(run, "note", "changed")
    site.command(*importing)
    assert site.export()["left_alone"] == []
    assert [each.file_size for each in site.theirs.list_artifacts(run)] == [len("written in Synod")] * 2


def test_a_value_that_was_changed_and_changed_back_is_written(site, imported):
    for text in ("changed", "imported"):
        describe(site.ours, *imported, text)
    site.md.alias("net@production", 2)
    site.md.rollback("net@production")
    for stage in ("Staging", "None"):
        site.md.set_stage("net@1", stage)
    report = site.export()
    assert report["moved"] == ["net/1 from the stage Production to None", "net@production from version 2 to version 1"]
    assert "newer in MLflow" not in (answers := str(read_answers(site.server))), answers
    assert site.copy_of("imported").info.status == "FINISHED"
