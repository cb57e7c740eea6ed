"""A restore tells objects apart in every copy of a store, plans before it writes, and undoes no decision."""

import json
import shutil

import pytest
from click.testing import CliRunner

import synod
from synod.cli import main
from synod.cli.exit_status import NOT_FOUND
from synod.metadata import InvalidValue, Metadata, NotFound
from synod.metadata.mlflow.api.entities import Pair
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.objects import writer
from synod.metadata.runs.lifecycle.editing import move_run, rename_run
from synod.metadata.runs.lifecycle.run_directories import private_directory
from synod.metadata.transfer.importer import Importer
from synod.metadata.transfer.points import DISCARDED
from tests.unit.metadata.transfer.backup.restore_support import add, call, curve, move, records_of

from .backup_support import upload
from .support import NOTES, content_of, files_in, train

pytestmark = pytest.mark.heavy

TEMPLATE = "mlflow.prompt.text"


@pytest.fixture
def copies(tmp_path):
    """Return a function that fills a local store, and then opens it and a copy of its directory."""
    stores = []

    def make(fill):
        with synod.connect(f"file:{tmp_path}/one?durability=none") as store:
            fill(Metadata(store))
        shutil.copytree(tmp_path / "one", tmp_path / "two")
        stores.extend(synod.connect(f"file:{tmp_path}/{name}?durability=none") for name in ("one", "two"))
        return map(Metadata, stores)

    yield make
    for store in stores:
        store.close()


def test_the_runs_of_a_store_and_of_its_copy_stay_apart(copies, team, tmp_path):
    one, two = copies(lambda md: train(md, "shared", b"shared"))
    assert train(one, "one", b"one") == train(two, "two", b"two")
    for laptop in (one, two, one):
        move(laptop, team, tmp_path / "backup")
    assert {run.name: content_of(team.files(run)[NOTES]) for run in team.find("Train")} == {
        name: name.encode() for name in ("shared", "one", "two")
    }
    assert [content_of(version) for version in team.versions("net")] == [b"shared0", b"one0", b"two0"]
    move(two, one, tmp_path / "backup")
    assert not +move(team, one, tmp_path / "backup").added


@pytest.mark.parametrize("as_released", [False, True])
def test_objects_with_one_id_and_creation_time_are_both_kept_if_they_differ(copies, team, monkeypatch, as_released):
    def fill(md):
        md.define_type("Train", kind="execution")
        md.draft("model", "net")

    monkeypatch.setattr(writer, "now_ms", lambda: 1000)
    for name, laptop in zip("ab", copies(fill), strict=True):
        laptop.put_execution("Train", name=name)
        laptop.publish(laptop.update(laptop.drafts("net")[0], digest=f"sha256:{name}"))
        report = add(team, records_of(laptop, as_released=as_released))
        assert not +add(team, records_of(laptop, as_released=as_released)).added
    assert [run.name for run in team.find("Train")] == ["a", "b"]
    assert [version.digest for version in team.versions("net")] == ["sha256:a", "sha256:b"]
    assert sum("both are kept" in line for line in report.conflicts) == 2


def test_a_run_that_was_renamed_in_the_source_is_recognized(lab, team):
    run = lab.put_execution("Train", name="a")
    add(team, records_of(lab))
    call(lab, lambda inner: rename_run(inner.backend, run.id, "b"))
    assert not +add(team, records_of(lab)).added


def test_two_jobs_with_one_key_keep_their_points_and_their_mlflow_files(lab, team, root, tmp_path):
    key = "a" * 32
    team.define_type("Train", kind="execution")
    for md, content in ((lab, b"lab"), (team, b"team")):
        run = md.put_execution("Train", external_id=key)
        md.log_metrics(run, {"loss": [(0, len(content))]})
        upload(md, run, root / "0" / key / "artifacts" / "notes", content)
        md.backup(tmp_path / content.decode())
    with synod.connect("memory:") as store:
        target = Metadata(store)
        for name in ("lab", "team", "lab", "team"):
            target.restore(tmp_path / name, artifacts=tmp_path / "target")
        found = [(curve(target, run), content_of(target.files(run)["notes"])) for run in target.find("Train")]
    assert found == [([3], b"lab"), ([4], b"team")]


def test_the_uploads_of_two_runs_with_one_id_and_one_directory_stay_apart(copies, team, root, tmp_path):
    """A local store keeps its id if an older copy of its directory is put back."""
    for name, laptop in zip("ab", copies(lambda md: md.define_type("Train", kind="execution")), strict=True):
        run = laptop.put_execution("Train", name=name)
        store = call(laptop, lambda inner: inner.backend.files.identity.ensure())[:17] + "0" * 16
        upload(laptop, run, root / private_directory(store, run.id) / "notes", name.encode())
        move(laptop, team, tmp_path / "backup")
    assert [content_of(team.files(run)["notes"]) for run in team.find("Train")] == [b"a", b"b"]


def test_experiments_with_one_mlflow_id_stay_apart(md, team, monkeypatch):
    monkeypatch.setattr(writer, "now_ms", lambda: 1000)
    for store, name in ((md, "churn"), (team, "fraud")):
        call(store, lambda inner: inner.backend.types.define_built_in("synod.experiment"))
        store.put_context("synod.experiment", name=name, external_id="mlflow:experiment:1")
    (conflict,) = add(team, records_of(md)).conflicts
    assert "has its external id" in conflict
    assert [each.name for each in team.find("synod.experiment")] == ["fraud", "churn"]


def test_prompts_are_merged_only_if_their_templates_are_equal(md, team):
    for store, texts in ((md, ("same", "mine")), (team, ("same", "theirs"))):
        for text in texts:
            store.tag(store.publish(store.draft("model", "system")), {TEMPLATE: text})
    md.alias("system@reviewed", 2)
    assert add(team, records_of(md)).renamed == ["system@2 is system@3 here"]
    assert [team.tags(version)[TEMPLATE] for version in team.versions("system")] == ["same", "theirs", "mine"]
    assert team.resolve("system@reviewed").version == "3"


def test_a_prompt_does_not_join_a_model_of_its_name(md, team, root):
    train(team, "a")
    prompt = [Pair("mlflow.prompt.is_prompt", "true")]
    call(md, lambda inner: MlflowStore(inner, str(root)).registry.models.create("net", tags=prompt))
    md.tag(md.publish(md.draft("model", "net")), {TEMPLATE: "text"})
    (conflict,) = add(team, records_of(md)).conflicts
    assert conflict.startswith("net is a model here and a prompt in the import")
    assert [asset.count for asset in team.assets()] == [1, 1]
    assert not +add(team, records_of(md)).added


def test_a_version_names_its_run_by_the_id_that_the_run_has_here(md, team):
    run = md.get(train(md, "a"))
    md.publish(
        md.draft("model", "vit", properties={"mlflow": {"run_id": run.mlflow_id, "source": f"runs:/{run.mlflow_id}/m"}})
    )
    train(team, "other")
    add(team, records_of(md))
    run_id = team.by_name("Train", "a").mlflow_id
    assert team.resolve("vit").custom["mlflow"] == {"run_id": run_id, "source": f"runs:/{run_id}/m"}


@pytest.mark.parametrize("as_released", [False, True])
@pytest.mark.parametrize("more", [[], [0.3]])
def test_discarded_points_stay_discarded_here_and_in_a_copy(md, team, as_released, more):
    run = train(md, "job")
    older = records_of(md, as_released=as_released)
    with md.resume(run, step=1, reopen=True) as resumed:
        for value in more:
            resumed.log(1, {"loss": value})
    add(team, records_of(md))
    for store in (md, team):
        assert add(store, older).left_out == {DISCARDED: 2}
        assert curve(store, store.by_name("Train", "job")) == [1.0, *more]


def test_the_points_of_an_older_export_do_not_replace_those_of_a_newer_one(md, team):
    run = train(md, "job")
    older = records_of(md, as_released=True)
    with md.resume(run, step=1, reopen=True) as resumed:
        resumed.log(1, {"loss": 0.3})
    add(team, records_of(md, as_released=True))
    add(team, older)
    assert curve(team, team.by_name("Train", "job")) == [1.0, 0.3]


@pytest.mark.parametrize("step", [1, 3])
def test_a_repeated_move_does_not_mix_the_points_of_two_attempts(md, team, step):
    run = train(md, "job")
    add(team, records_of(md))
    with md.resume(run, step=step, reopen=True) as resumed:
        resumed.log(step, {"loss": 0.1})
    assert not add(team, records_of(md)).conflicts
    assert curve(team, team.by_name("Train", "job")) == curve(md, run)


@pytest.mark.parametrize("is_spared", [False, True])
def test_a_repeated_move_does_not_mix_the_media_of_two_attempts(md, team, is_spared):
    md.define_type("Train", kind="execution")
    with md.execution("Train", name="job") as run:
        run.log({"sample": synod.Table([[1]], ["x"])}, step=1)
    add(team, records_of(md))
    if is_spared:
        md.alias("favourite", md.find("synod.file")[0])
    with md.resume(run.id, step=1, reopen=True) as resumed:
        resumed.log({"sample": synod.Table([[2]], ["x"])}, step=1)
    assert not add(team, records_of(md)).conflicts
    assert sorted(team.files("Train:job")) == sorted(md.files(run.id))
    assert len(team.find("synod.file")) == len(md.find("synod.file")) == 1 + is_spared


@pytest.mark.parametrize("is_moved", [False, True])
@pytest.mark.parametrize("call_name", ["prune", "gc"])
def test_a_checkpoint_that_a_restore_brought_back_is_pruned_again(md, team, is_moved, call_name):
    md.define_type("Train", kind="execution")
    with md.execution("Train", name="job") as run:
        run.log_artifact(b"old", "last.pt", keep=1)
        older = records_of(md)
        run.log_artifact(b"new", "last.pt", keep=1)
    store = team if is_moved else md
    add(store, records_of(md))
    add(store, older)
    assert len(store.find("synod.file")) == 2
    store.prune(store.by_name("Train", "job")) if call_name == "prune" else store.gc(keep_checkpoints=1)
    assert [content_of(file) for file in store.find("synod.file")] == [b"new"]


def test_a_restore_brings_back_a_deleted_run_and_undoes_nothing_else(md, tmp_path):
    lost, kept = train(md, "lost"), train(md, "kept")
    tags = {f"t{number}": "x" for number in range(40)}
    md.tag(kept, tags)
    call(md, lambda inner: move_run(inner.backend, kept, "before"))
    md.set_stage("net@2", "Production")
    md.backup(tmp_path / "backup")
    md.delete(lost, keep="models")
    md.tag(kept, dict.fromkeys(tags))
    call(md, lambda inner: move_run(inner.backend, kept, "after"))
    md.alias("net@best", None)
    md.set_stage("net@2", "None")
    report = md.restore(tmp_path / "backup").imported
    assert content_of(md.files(md.by_name("Train", "lost"))[NOTES]) == b"lost"
    assert (md.aliases(), md.tags(kept), md.tags(md.resolve("net@2"))) == ({}, {}, {})
    assert [context.name for context in md.contexts_of(kept)] == ["after"]
    assert report.conflicts == [
        "Train:kept has another experiment here, and keeps it",
        "the alias 'net@best' was withdrawn here, and stays so",
        "net@2 is in Production in the source, but not here",
    ]


def test_a_moved_model_takes_only_a_stage_that_the_team_has_never_used(md, team, tmp_path):
    for store, name in ((md, "a"), (md, "b"), (team, "theirs")):
        train(store, name, name.encode())
        store.set_stage(store.resolve("net"), "Staging" if name == "a" else "Production")
    report = move(md, team, tmp_path / "backup")
    assert [team.tags(each).get("synod.stage") for each in team.versions("net")] == ["Production", "Staging", None]
    assert "net@3 is in Production in the source, but not here; net@1 holds that stage" in report.conflicts


def test_a_model_that_was_renamed_here_gets_the_new_versions(md, team, root, tmp_path):
    train(md, "a", b"a")
    move(md, team, tmp_path / "backup")
    call(team, lambda inner: MlflowStore(inner, str(root)).registry.models.rename("net", "ranker"))
    train(md, "b", b"b")
    md.alias("net@next", 2)
    assert move(md, team, tmp_path / "backup").renamed == ["the model net is ranker here"]
    assert ([asset.name for asset in team.assets()], content_of(team.resolve("ranker@next"))) == (["ranker"], b"b0")


def test_a_name_and_a_number_that_are_taken_after_the_plan_are_resolved(md, team, monkeypatch):
    train(md, "a", b"mine")
    apply = Importer.apply

    async def apply_late(importer, *arguments):
        other = importer._metadata
        await other.define_type("Train", kind="execution")
        await other.put_execution("Train", name="a")
        await other.publish(await other.draft("model", "net"))
        await apply(importer, *arguments)

    monkeypatch.setattr(Importer, "apply", apply_late)
    report = add(team, records_of(md))
    assert (len(report.renamed), team.resolve("net@best").name, len(team.find("Train"))) == (2, "net@2", 2)


@pytest.fixture
def backup(md, tmp_path):
    """Two runs in an experiment each; the first has a child run, and the second an input."""
    first, second = train(md, "a", b"a"), train(md, "b", b"b")
    for run, experiment in ((first, "vision"), (second, "speech")):
        call(md, lambda inner, run=run, experiment=experiment: move_run(inner.backend, run, experiment))
    md.put_input(second, md.publish(md.draft("dataset", "people", digest="sha256:1")))
    with md.execution("Train", name="child", parent=first):
        pass
    md.backup(tmp_path / "backup")
    return tmp_path / "backup"


@pytest.mark.parametrize(
    ("selection", "runs", "weights", "files"),
    [
        ({"runs": "b"}, ["b"], [b"b0"], 3),
        ({"runs": ["a"]}, ["a", "child"], [b"a0"], 3),
        ({"experiments": "speech"}, ["b"], [b"b0"], 3),
        ({"models": "net"}, [], [b"a0", b"b0"], 4),
    ],
)
def test_a_part_of_a_backup_is_restored_and_later_the_rest(team, backup, *, selection, runs, weights, files):
    assert team.restore(backup, **selection).copied_files == files
    assert [run.name for run in team.find(kind="execution")] == runs
    assert ([content_of(each) for each in team.versions("net")], len(team.assets())) == (weights, 1)
    team.restore(backup)
    assert (len(team.find("Train")), len(team.versions("net")), content_of(team.resolve("net@best"))) == (3, 2, b"b0")


def test_a_restored_run_is_linked_to_the_inputs_that_the_store_has(team, backup):
    data = team.publish(team.draft("dataset", "people", digest="sha256:1"))
    team.restore(backup, runs="b")
    assert [edge.target for edge in team.edges(data)] == [team.by_name("Train", "b").id]


def test_an_unknown_or_ambiguous_name_is_refused_before_anything_is_written(md, team, backup):
    with pytest.raises(NotFound, match="no run 'c'"):
        team.restore(backup, runs=["a", "c"])
    md.define_type("Evaluate", kind="execution")
    other = md.put_execution("Evaluate", name="a")
    with pytest.raises(InvalidValue, match=f"several runs 'a'.*{other.id}"):
        add(team, records_of(md), runs="a")
    assert team.types() == []
    assert add(team, records_of(md), runs=other.id).added == {"types": 1, "executions": 1}


def test_a_dry_run_writes_nothing_and_reports_what_the_restore_does(team, backup, root):
    revision = team.store.put("x", b"").revision
    assert team.restore(backup, dry_run=True).imported.added["executions"] == 3
    assert team.store.put("x", b"").revision == revision + 1
    train(team, "a", b"theirs")
    before = team.revision(), files_in(root)
    plan = team.restore(backup, dry_run=True)
    assert (team.revision(), files_in(root)) == before
    assert {"Train:b", "synod.model:net@3"} <= {*plan.imported.planned}
    plan.imported.dry_run, plan.imported.planned = False, []
    assert plan == team.restore(backup)


def test_the_commands_plan_and_select(backup, tmp_path):
    def run(*arguments):
        return CliRunner().invoke(main, ["md", *map(str, arguments), "--endpoints", url], catch_exceptions=False)

    url = f"local:{tmp_path / 'new'}"
    output = run("restore", backup, "--dry-run", "--run", "b").output
    assert {"new: Train:b", "renamed: net@2 is net@1 here"} <= {*output.splitlines()}
    assert "there already" not in output
    assert ("would copy 3 of 3 files" in output, (tmp_path / "new").exists()) == (True, False)
    url = f"file:{tmp_path / 'store'}?durability=none"
    assert run("restore", backup, "--model", "vit").exit_code == NOT_FOUND
    assert run("restore", backup).exit_code == run("export", tmp_path / "all.jsonl").exit_code == 0
    plan = json.loads(
        run("import", tmp_path / "all.jsonl", "--prefix", "x/", "--experiment", "speech", "--dry-run", "--json").output
    )
    assert (plan["dry_run"], plan["added"]["executions"]) == (True, 1)
    assert "do not apply to mlflow" in run("import", "mlflow", tmp_path, "--dry-run").output


def test_lost_and_damaged_copies_of_data_sets_come_back_in_the_data_directory(md, tmp_path):
    (tmp_path / "notes").mkdir()
    (tmp_path / "notes/a.bin").write_bytes(b"one")
    (tmp_path / "towns.csv").write_text("id,town\n1,Au\n")
    md.publish(md.draft("dataset", "notes", data=tmp_path / "notes", copy=True))
    md.publish(md.draft("dataset", "towns", data=tmp_path / "towns.csv", copy=True))
    md.backup(tmp_path / "backup")
    report = md.restore(tmp_path / "backup")
    assert (report.copied_files, report.imported.conflicts) == (0, [])
    (lost,), (damaged,) = (tmp_path / "data").rglob("a.bin"), (tmp_path / "data").rglob("*.csv")
    lost.unlink()
    damaged.unlink()
    damaged.write_text("id,town\n1,Ax\n")
    assert md.restore(tmp_path / "backup", dry_run=True).copied_files == 2
    assert not lost.exists()
    report = md.restore(tmp_path / "backup")
    assert (report.copied_files, report.imported.conflicts) == (2, [])
    assert (lost.read_bytes(), damaged.read_text()) == (b"one", "id,town\n1,Au\n")
