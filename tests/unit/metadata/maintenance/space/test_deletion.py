"""What goes with a deleted object, what stays, and what is refused."""

import msgspec
import pytest

from synod.metadata import InvalidValue, NotFound, Referenced, WrongState
from synod.metadata.mlflow.api.store import MlflowStore
from tests.support.space import contents, fetch, log_model, share, train

pytestmark = pytest.mark.heavy


async def test_a_run_takes_its_points_files_and_models_as_its_dry_run_says(md, root):
    run = await train(md)
    revision = await md.revision()
    preview = await md.delete(run.id, cascade=True, dry_run=True)
    assert (await md.revision(), contents(root)) == (revision, [b"plot", b"weights"])
    report = await md.delete(run.id, cascade=True)
    assert report == msgspec.structs.replace(preview, dry_run=False, point_bytes=0)
    assert preview.point_bytes > 0
    assert (set(report.deleted), set(report.purged), report.files.bytes) == ({run.id, run.file.id}, {run.model.id}, 11)
    assert not list(root.glob("stores/*/*"))
    assert await md.metric_names(run.id) == []
    assert (await train(md)).model.version == "2"
    with pytest.raises(NotFound):
        await md.delete(run.id)


async def test_deleting_or_purging_an_artifact_frees_its_files(md, root):
    run, other = await train(md), await train(md)
    await md.delete(run.file)
    await md.purge(await md.archive(run.model))
    await md.purge(await md.archive(other.file))
    assert contents(root) == [b"weights"]
    await md.delete_all("synod.run", "id > 0", cascade=True)
    assert contents(root) == []


@pytest.mark.parametrize("use", ["alias", "consumer", "package", "stage"])
async def test_a_model_in_use_refuses_the_deletion_or_is_kept(md, root, use):
    run = await train(md)
    await {
        "alias": lambda: md.alias("net@best", run.model),
        "consumer": lambda: train(md, inputs=[run.model]),
        "package": lambda: md.package("bundle", [run.model]),
        "stage": lambda: MlflowStore(md, str(root)).registry.versions.transition("net", "1", "Production"),
    }[use]()
    revision = await md.revision()
    with pytest.raises(Referenced, match=r"net@1 of synod\.run.*--keep used"):
        await md.delete(run.id, cascade=True)
    assert await md.revision() == revision
    report = await md.delete(run.id, keep="used")
    assert (list(report.kept), report.files.bytes) == ([run.model.id], 4)
    await md.gc(grace_s=0)
    assert fetch(await md.resolve("net@1")) == b"weights"


async def test_files_stay_until_the_last_artifact_that_points_at_them_goes(md, root):
    run = await train(md)
    version = await share(md, run.file)
    await md.delete(run.id, keep="models")
    await md.gc(grace_s=0, unregistered=True, legacy=True)
    assert fetch(version) == b"plot"
    await md.purge(await md.archive(version))
    assert contents(root) == [b"weights"]
    with pytest.raises(WrongState, match="removed as garbage"):
        await share(md, run.file)
    with pytest.raises(WrongState, match="removed as garbage"):
        await md.update(await md.draft("model", "other"), uri=run.file.uri)


async def test_an_experiment_takes_its_runs_but_not_one_that_was_moved(md, root):
    parent, moved, elsewhere = await train(md), await train(md), await train(md, "other")
    await train(md, parent=parent.id, inputs=[parent.model, elsewhere.model])
    experiment, other = [await md.by_name("synod.experiment", name) for name in ("exp", "other")]
    await MlflowStore(md, str(root)).runs.move(moved.id, other.id)
    with pytest.raises(Referenced, match="--cascade"):
        await md.delete(experiment)
    async with md.execution("synod.run", context="exp"):
        with pytest.raises(WrongState, match="is RUNNING"):
            await md.delete(experiment, cascade=True)
    await md.delete(experiment, cascade=True)
    assert {run.id for run in await md.find("synod.run")} == {moved.id, elsewhere.id}
    assert contents(root) == [b"plot"] * 2 + [b"weights"] * 2


async def test_a_filter_deletes_all_or_nothing_and_only_what_was_confirmed(md):
    runs = [await train(md, params={"lr": rate}) for rate in (1, 2, 3)]
    await md.alias("net@best", runs[2].model)
    with pytest.raises(Referenced):
        await md.delete_all("synod.run", "params.lr > 1")
    with pytest.raises(InvalidValue, match="empty filter"):
        await md.delete_all("synod.run", " ")
    confirmed, late = await md.revision(), await train(md, params={"lr": 4})
    assert len(await md.find("synod.run")) == 4
    await md.delete_all("synod.run", "params.lr > 1", at=confirmed, keep="used")
    assert {run.id for run in await md.find("synod.run")} == {runs[0].id, late.id}


async def test_a_run_may_have_more_edges_and_outputs_than_fit_a_transaction(md):
    await md.define_type("Data", properties={"rows": int}, index=["rows", "uri", "digest"])
    run = await train(md)
    async with md.load() as load:
        for number in range(150):
            await load.put_input(run.id, await load.put_artifact("Data"))
            if number < 40:
                fields = {"name": f"n{number}", "external_id": f"x{number}", "uri": run.file.uri, "digest": "d"}
                await load.put_output(run.id, await load.put_artifact("Data", properties={"rows": 1}, **fields))
    report = await md.delete(run.id, cascade=True)
    assert (len(report.deleted), report.files.count) == (42, 2)


async def test_a_run_keeps_its_last_checkpoints_on_request(md, root):
    async with md.execution("synod.run") as run:
        for step in range(5):
            await run.log_artifact(b"last%d" % step, "[last].pt", keep=1)
            await run.log_artifact(b"epoch%d" % step, f"epoch-{step}.pt", keep=2, pattern="epoch-*.pt")
            await log_model(run, b"model%d" % step, keep=1, aliases=["best"] if step == 1 else [])
        for options in ({"keep": 0}, {"pattern": "*"}, {"keep": 1, "pattern": "other"}):
            with pytest.raises(InvalidValue):
                await run.log_artifact(b"", "name", **options)
    assert contents(root) == [b"epoch3", b"epoch4", b"last4", b"model1", b"model4"]


async def test_hidden_copies_are_reported_pruned_and_deleted_with_their_run(md, root):
    async with md.execution("synod.run") as run:
        for step in range(5):
            await run.log_artifact(b"%d" % step, "last.pt")
    assert (await md.usage()).files["superseded checkpoints"].count == 4
    assert (await md.gc(grace_s=0)).files.count == 0
    assert (await md.prune(run.id, 4)).files.count == 1
    await md.gc(keep_checkpoints=2)
    assert contents(root) == [b"3", b"4"]
    await md.delete(run.id)
    assert contents(root) == []


@pytest.mark.parametrize("pattern", ["step-*", "step-*/*"])
async def test_the_files_of_a_matching_directory_are_one_checkpoint(md, pattern):
    async with md.execution("synod.run") as run:
        for name in ("step-1/weights", "step-1/config", "step-2/weights", "step-2/weights", "step-2/config"):
            await run.log_artifact(b"x", name)
    assert len((await md.prune(run.id, 1, pattern=pattern)).deleted) == 3
    assert sorted(await md.files(run.id)) == ["step-2/config", "step-2/weights"]


async def test_the_last_checkpoint_stays_although_its_host_has_a_slow_clock(md, root, monkeypatch):
    async with md.execution("synod.run") as run:
        await run.log_artifact(b"old", "last.pt")
        monkeypatch.setattr("synod.metadata.objects.writer.now_ms", lambda: 1000)
        await run.log_artifact(b"new", "last.pt", keep=1)
    assert b"new" in contents(root)


@pytest.mark.parametrize("cascade", [False, True])
async def test_a_deletion_can_refuse_runs_with_models_or_with_any_output(md, cascade):
    run = await train(md)
    for refuse in ("models", "outputs"):
        with pytest.raises(Referenced, match="which it produced"):
            await md.delete_all("synod.run", "id > 0", refuse=refuse, cascade=cascade)
    assert fetch(await md.get(run.model)) == b"weights"
    await md.purge(await md.archive(run.model))
    with pytest.raises(Referenced, match="which it produced"):
        await md.delete(run.id, refuse="outputs", cascade=cascade)
    assert run.id in (await md.delete(run.id, refuse="models", cascade=cascade)).deleted
