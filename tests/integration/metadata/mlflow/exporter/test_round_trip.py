"""An import from the server to which the store was exported makes no twins, and brings back what changed there."""

import asyncio
import json
import random
import sqlite3
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

import synod
from synod.metadata.mlflow.api.models.events import EVENT_FIELDS
from synod.metadata.mlflow.api.runs import RunStore
from synod.metadata.model import is_deleted
from tests.integration.metadata.mlflow.exporter.answers import read_answers
from tests.integration.metadata.mlflow.exporter.random_stores import FIRST_SEED, STORES, make_calls, run_jobs
from tests.integration.metadata.mlflow.exporter.site import client_of, open_site
from tests.support import releases
from tests.support.default_store import default_local_store  # noqa: F401
from tests.support.docs import shell_blocks
from tests.support.webhooks import SECRET, receiving, webhook_settings

pytestmark = [pytest.mark.slow, pytest.mark.peers, pytest.mark.timeout(1800)]

LONG = "x" * 9000


class Trip:
    """A store and the database of its server."""

    def __init__(self, site, database):
        self.site, self._database = site, database

    def bring_back(self, *options):
        words = ("import", "mlflow", f"sqlite:///{self._database}", "--copy-artifacts", "--json", *options)
        return json.loads(self.site.command(*words).stdout)

    def ours(self):
        """Return every record of the store, without the header, which has the revision."""
        return set(self.site.command("export", "-").stdout.splitlines()[1:])

    def theirs(self):
        """Return every row of the server's database."""
        with closing(sqlite3.connect(self._database)) as db:
            return set(db.iterdump())

    def merge_points(self):
        """Merge now, as every import does. That changes the points' stored size, which is in a copy's fingerprint."""
        md = self.site.md
        revision = md.revision()
        md.store.call(lambda store: md._inner(store).backend.merger.merge_idle(revision))

    def assert_nothing_comes_back(self):
        before, report = self.ours(), self.bring_back()
        assert self.ours() == before
        assert (report["added"], report["updated"], report["removed"]) == ({}, {}, {})
        return report


@pytest.fixture
def trip(site, sqlite_server):
    return Trip(site, sqlite_server[1])


def train(site, name="training", experiment="churn", model="org/net"):
    """Log a run with names and values that MLflow does not take as they are. The first of its versions is purged."""
    pairs = {"long": LONG, "a@b": "1", "k" * 255: "2", "note": "ours", "spare": "ours"}
    with site.start_run(name, experiment=experiment, params=pairs, tags=pairs, key=name) as run:
        run.log_input(site.md.publish(site.md.draft("dataset", "rows", uri="/rows", digest="d" * 64)))
        for step in range(3):
            run.log({"recall@9": step, "loss": float("inf")}, step=step)
            run.log_artifact(b"checkpoint", f"epoch-{step}")
            run.log_model(site.new_file("weights", str(step)), model, aliases=["best", "spare"], keep=2)
    return site.md.get(run.id)


def delete_some(site, rng, trained):
    md = site.md
    site.ours.delete_tag(trained.mlflow_id, "a@b")
    md.alias("org/net@spare", None)
    md.purge(md.archive(md.resolve("org/net@2")))
    md.prune(trained, pattern="epoch-*")
    site.start_run("training", experiment="churn", key="training", step=1, reopen=True).finish()
    site.ours.delete_registered_model(rng.choice(["dev", "prod"]))
    for run in rng.sample([each for each in site.store.runs() if not is_deleted(each)], 2):
        site.ours.delete_run(run.mlflow_id)
    site.ours.delete_experiment(site.ours.get_experiment_by_name("moved").experiment_id)
    md.gc(grace_s=0)
    site.ours.delete_run(rng.choice(site.store.runs()).mlflow_id)


@pytest.mark.parametrize("number", range(STORES or 1))
def test_a_round_trip_changes_nothing_and_revives_nothing(site, trip, number):
    rng = random.Random(seed := FIRST_SEED + number)
    print(f"SYNOD_TEST_MLFLOW_SEED={seed}")  # noqa: T201 - shown with a failure
    run_jobs(site, rng)
    make_calls(site, seed)
    trained = train(site)
    if is_early := seed % 2:  # the first import then has only the export's record to go by
        site.export()
        delete_some(site, rng, trained)
        trip.assert_nothing_comes_back()
    trip.merge_points()
    site.export()
    theirs = trip.theirs()
    report = trip.assert_nothing_comes_back()
    assert is_early or not report["conflicts"]
    report = site.export()
    assert (report["added"], report["moved"]) == ({}, [])
    assert trip.theirs() == theirs
    if not is_early:
        delete_some(site, rng, trained)
    trip.assert_nothing_comes_back()


def test_what_colleagues_change_comes_back_once(site, trip):
    run, md = train(site), site.md
    info = site.ours.get_run(run.mlflow_id).info
    logged = site.ours.create_logged_model(info.experiment_id, "model", info.run_id).model_id
    site.export()
    client, copy = site.theirs, site.copy_of("training").info
    (model,) = client.search_logged_models([copy.experiment_id], "name = 'model'")
    client.set_logged_model_tags(model.model_id, {"note": "theirs"})
    client.finalize_logged_model(model.model_id, "READY")
    client.update_run(copy.run_id, "FAILED", "renamed")
    client.delete_tag(copy.run_id, "spare")
    client.log_param(copy.run_id, "added", "0.10")
    client.log_metric(copy.run_id, "recall_9", 7, step=3, model_id=model.model_id)
    client.log_text(copy.run_id, "theirs", "review/weights")
    client.rename_experiment(copy.experiment_id, "retention")
    client.create_run(copy.experiment_id, run_name="child", tags={"mlflow.parentRunId": copy.run_id})
    client.update_registered_model("org_net", "theirs")
    client.transition_model_version_stage("org_net", "2", "Production")
    client.create_model_version("org_net", f"runs:/{copy.run_id}/review", copy.run_id)
    client.copy_model_version("models:/org_net/3", "org_net")
    client.delete_registered_model_alias("org_net", "spare")
    for number in ("2", "4"):
        client.set_tag(copy.run_id, "a_b", number)
        client.set_registered_model_alias("org_net", "best", number)
        assert not trip.bring_back()["conflicts"]
        assert (md.tags(run)["a@b"], md.resolve("org/net@best").version) == (number, number)
    shown = synod.get_run(run.id, **site.store.address)
    assert (shown.name, shown.state, shown.experiment, shown.metrics["recall@9"]) == (
        "renamed",
        "FAILED",
        "retention",
        7,
    )
    assert (shown.tags["long"], shown.params["added"], "spare" in shown.tags) == (LONG, 0.1, False)
    assert [each.name for each in md.child_runs(run)] == ["child"]
    ours = read_answers(site.console)
    (net,) = ours["models"].values()
    assert (net["description"], net["aliases"], net["latest"]["Production"]) == ("theirs", {"best": "4"}, "2")
    assert [net["versions"][number]["files"]["weights"] for number in "2345"] == ["1", "2", "theirs", "2"]
    assert ours["runs"][run.mlflow_id]["files"]["review/weights"] == "theirs"
    model = ours["logged"][logged]
    assert (model["tags"], model["info"][1], len(model["points"])) == ({"note": "theirs"}, "READY", 1)

    md.delete(md.files(run)["review/weights"], keep="used")
    md.tag(run, {"a@b": "1"})  # as it was exported
    trip.assert_nothing_comes_back()
    report = site.export()
    assert (report["added"], report["moved"]) == ({}, [])
    trip.assert_nothing_comes_back()


def test_a_change_on_both_sides_and_a_deleted_copy_leave_the_original_as_it_is(site, trip):
    run = train(site)
    site.export()
    client, copy = site.theirs, site.copy_of("training").info
    site.md.tag(run, {"note": "newer"})
    client.set_tag(copy.run_id, "note", "theirs")
    client.delete_model_version("org_net", "3")
    client.delete_experiment(copy.experiment_id)
    conflicts = str(trip.assert_nothing_comes_back()["conflicts"])
    assert ("tags.note" in conflicts, conflicts.count("its copy is deleted")) == (True, 3)


def test_versions_that_got_one_number_on_both_sides_stay_apart(site, trip):
    train(site)
    site.export()
    site.theirs.copy_model_version("models:/org_net/2", "org_net")
    site.theirs.set_registered_model_alias("org_net", "theirs", "4")
    with site.start_run("later") as run:
        run.log_model(site.new_file("weights", "later"), "org/net", aliases="ours")
    trip.bring_back()
    site.export()
    trip.assert_nothing_comes_back()
    for url in (site.console, site.server):
        (net,) = read_answers(url)["models"].values()
        weights = [net["versions"][net["aliases"][alias]]["files"]["weights"] for alias in ("ours", "theirs")]
        assert (len(net["versions"]), weights) == (4, ["later", "1"])


def test_what_an_export_adds_to_imported_objects_does_not_come_back(site, trip):
    client = site.theirs
    info = client.create_run("0", run_name="theirs").info
    client.log_text(info.run_id, "1", "model/weights")
    client.create_registered_model("net")
    client.create_model_version("net", f"runs:/{info.run_id}/model", info.run_id)
    client.set_registered_model_alias("net", "best", "1")
    trip.bring_back()
    with site.start_run(None, resume=info.run_id, params={"a@b": LONG}, tags={"a@b": LONG}) as run:
        run.log({"recall@9": 1})
        run.log_input(site.md.publish(site.md.draft("dataset", "rows", uri="/rows", digest="d")))
        run.log_model(site.new_file("weights", "2"), "net", aliases="best")
    site.export()
    site.md.rollback("net@best")
    before, report = read_answers(site.console), trip.bring_back()
    assert (read_answers(site.console), report["added"], report["conflicts"]) == (before, {}, [])


def test_a_new_run_with_the_tags_of_a_copy_is_imported_even_into_a_deleted_experiment(site, trip):
    site.start_run("training", experiment="churn", params={"lr": 1}).finish()
    site.export()
    copy = site.copy_of("training")
    rerun = site.theirs.create_run(copy.info.experiment_id, 1, copy.data.tags | {"mlflow.runName": "rerun"}).info
    site.theirs.log_param(rerun.run_id, "lr", 2)
    site.md.delete("synod.experiment:churn", cascade=True)
    trip.bring_back()
    assert [(each.name, site.md.params(each)) for each in site.store.runs()] == [("rerun", {"lr": 2})]
    trip.assert_nothing_comes_back()


def test_a_child_keeps_the_id_of_its_deleted_parent(site, trip):
    parent = site.ours.create_run("0").info.run_id
    site.ours.create_run("0", tags={"mlflow.parentRunId": parent})
    site.export()
    site.ours.delete_run(parent)
    site.md.gc(grace_s=0)
    assert not trip.assert_nothing_comes_back()["conflicts"]


def test_the_report_does_not_take_the_servers_default_experiment_for_an_export(site, trip):
    with site.start_run("training", experiment="churn") as run:
        run.log_artifact(b"notes", "notes.txt")
    site.export()
    assert trip.bring_back()["left_out"] == {"the server's experiment 'Default', which holds nothing new": 1}


def test_another_store_imports_the_copies(site, trip):
    train(site)
    site.export()
    trip.bring_back("--prefix", "neighbour/")
    other = site.store.new_neighbour().md
    assert ([each.name for each in other.find("synod.run")], other.resolve("org_net@best").version) == (
        ["training"],
        "3",
    )


def test_a_limited_export_copies_only_what_is_named(site):
    train(site, model="net")
    site.start_run("fold", parent=train(site, "secret", "private", "hidden")).finish()
    for option in ("--experiment", "--model"):
        assert "nothing was exported" in site.command("export", "mlflow", site.server, option, "typo", status=3).output
    (command,) = shell_blocks("how-to/leave-for-mlflow.md", "Copy a part")
    site.command("export", "mlflow", site.server, "--experiment", "default", *command.split()[5:])
    theirs = read_answers(site.server)
    assert ([each["info"][0] for each in theirs["runs"].values()], list(theirs["models"])) == (["training"], ["net"])
    assert "private" not in theirs["experiments"]
    for options in (("--experiment", "private"), ("--model", "hidden")):
        site.command("export", "mlflow", site.server, *options)
    assert site.theirs.get_model_version("hidden", "3").run_id == site.copy_of("secret").info.run_id
    assert site.export()["added"] == {}


@pytest.mark.parametrize("is_repeated", [False, True])
def test_after_an_export_by_the_last_release_synods_values_win(server, sqlite_server, shell, tmp_path, is_repeated):
    Path("weights").write_text("1")
    for name in ("kept", "gone"):
        with synod.start_run(name, experiment=name, tags={"note": "ours", "dropped": "1"}) as run:
            run.log_model("weights", "net", aliases=name)
    sources = releases.data_writer_sources(tmp_path / "release", releases.RELEASE_0_10)
    releases.run_cli(sources, "md", "export", "mlflow", server, "--endpoints", "local:")
    client, importing = client_of(server), f"synod md import mlflow sqlite:///{sqlite_server[1]}"
    copy = client.get_model_version("net", "1").run_id
    with synod.connect("local:") as store:
        md = synod.Metadata(store)
        md.alias("net@gone", None)
        md.delete("synod.experiment:gone", cascade=True)
        md.tag("synod.run:kept", {"dropped": None})
        client.set_tag(copy, "note", "theirs")
        if is_repeated:
            shell(f"synod md export mlflow {server}")
        before = shell("synod md export -").stdout.splitlines()[1:]
        assert is_repeated or "tags.note" in shell(importing).stdout
        shell(importing)
        assert shell("synod md export -").stdout.splitlines()[1:] == before
        client.set_tag(copy, "later", "theirs")
        shell(importing)
        assert md.tags("synod.run:kept")["later"] == "theirs"


def test_what_comes_back_fires_no_webhook(server, sqlite_server, tmp_path):
    with receiving() as receiver, open_site(server, tmp_path, **webhook_settings(tmp_path, receiver)) as site:
        train(site, model="net")
        site.ours.create_webhook("deploy", receiver.url, list(EVENT_FIELDS), secret=SECRET)
        site.export()
        client = site.theirs
        client.set_model_version_tag("net", "2", "checked", "yes")
        client.transition_model_version_stage("net", "2", "Production")
        client.copy_model_version("models:/net/3", "net")
        client.copy_model_version("models:/net/3", "other")
        client.set_registered_model_alias("net", "best", "4")
        client.delete_registered_model_alias("net", "spare")
        client.rename_registered_model("net", "mesh")
        Trip(site, sqlite_server[1]).bring_back()
        version = site.ours.get_model_version("mesh", "2")
        assert (version.current_stage, version.tags["checked"]) == ("Production", "yes")
        assert site.ours.get_registered_model("mesh").aliases == {"best": "4"}
        site.md.alias("other@end", "other@1")
        assert asyncio.run(receiver.until("end")) == []


@pytest.mark.parametrize("is_deleted_there", [False, True])
def test_an_alias_that_has_left_a_purged_version_stays(site, trip, is_deleted_there):
    train(site, model="net")
    site.md.alias("net@production", "net@2")
    site.export()
    site.md.alias("net@production", "net@3")
    site.md.purge(site.md.archive(site.md.resolve("net@2")))
    trip.assert_nothing_comes_back()
    if is_deleted_there:
        site.theirs.delete_model_version("net", "2")
    else:
        site.theirs.copy_model_version("models:/net/3", "net")
        site.theirs.set_registered_model_alias("net", "production", "4")
    report = trip.bring_back()
    assert site.md.resolve("net@production").version == "3"
    assert "aliases.production" in str(report["conflicts"])


def test_a_repeated_export_records_what_an_interrupted_one_has_written(site, trip):
    run, md = train(site, model="net"), site.md
    experiment = site.ours.get_run(run.mlflow_id).info.experiment_id
    logged = site.ours.create_logged_model(experiment, "model", run.mlflow_id).model_id

    def change(text, version, stage, status):
        for tagged in (run, "synod.experiment:churn", "net@2"):
            md.tag(tagged, {"a@b": text, "new": text if text == "during" else None})
        site.ours.set_logged_model_tags(logged, {"note": text})
        site.ours.set_registered_model_tag("net", "note", text)
        site.ours.update_registered_model("net", text)
        site.ours.update_model_version("net", "2", text)
        site.ours.update_run(run.mlflow_id, status, text)
        md.alias("net@best", f"net@{version}")
        md.set_stage("net@2", stage)

    change("before", 3, "Staging", "FINISHED")
    site.export()
    change("during", 2, "Production", "FAILED")
    md.put_input(run, md.publish(md.draft("dataset", "more", uri="/more", digest="e")))
    # This is what an interruption leaves of one entity, here of all: the values, but no record and no fingerprint.
    with (
        mock.patch("synod.metadata.mlflow.exporter.recorder.Recorder.save"),
        mock.patch("synod.metadata.mlflow.exporter.runs.fingerprint", return_value="outdated"),
        mock.patch("synod.metadata.mlflow.exporter.logged_models.fingerprint", return_value="outdated"),
    ):
        site.export()
    site.export()
    change("before", 3, "Staging", "FINISHED")
    assert not trip.assert_nothing_comes_back()["conflicts"]


def test_a_repeated_import_links_the_parent_at_which_it_was_interrupted(site, trip):
    for name in ("study", "trial"):
        site.start_run(name).finish()
    site.export()
    site.theirs.set_tag(site.copy_of("trial").info.run_id, "mlflow.parentRunId", site.copy_of("study").info.run_id)
    with mock.patch.object(RunStore, "write_parent", side_effect=ZeroDivisionError), pytest.raises(ZeroDivisionError):
        trip.bring_back()
    trip.bring_back()
    assert [each.name for each in site.md.child_runs("synod.run:study")] == ["trial"]


def test_the_twins_from_the_last_releases_import_do_no_harm_and_can_be_deleted(server, sqlite_server, shell, tmp_path):
    Path("weights").write_text("1")
    with synod.start_run("training", tags={"dropped": "1"}) as run:
        run.log_model("weights", "net", aliases="best")
    exporting, importing = f"md export mlflow {server}", f"md import mlflow sqlite:///{sqlite_server[1]}"
    sources = releases.data_writer_sources(tmp_path / "release", releases.RELEASE_0_10)
    for command in (exporting, importing):
        releases.run_cli(sources, *command.split(), "--endpoints", "local:")
    with synod.connect("local:") as store:
        md = synod.Metadata(store)
        shell(f"synod {exporting}")
        md.tag(run.id, {"dropped": None})
        shell(f"synod {importing}")
        assert "dropped" not in md.tags(run.id)
        (twin,) = md.find("synod.run", "tags.synod.export.uid IS NOT NULL")
        (alias,) = (name for name in md.aliases() if "~" in name)
        md.alias(alias, None)
        md.delete(twin, cascade=True)
        shell(f"synod {importing}")
        assert [each.id for each in md.find("synod.run")] == [run.id]
        assert Path(synod.download("net@best")).read_text() == "1"
