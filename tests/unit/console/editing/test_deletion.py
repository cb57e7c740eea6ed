"""Permanent deletion through the console, and garbage collection of what MLflow's API uploaded and deleted."""

import pytest

from synod.metadata import AsyncMetadata, Referenced
from synod.metadata.mlflow.api import MlflowStore
from tests.support.space import contents, train
from tests.unit.console.editing.actions_support import form_key
from tests.unit.console.editing.deletion_support import api, root
from tests.unit.metadata.maintenance.space.interleavings_support import Interleaved

__all__ = ["root"]

PROXY = "/api/2.0/mlflow-artifacts/artifacts"


def url_of(info, name):
    return f"{PROXY}/{info['artifact_uri'].removeprefix('mlflow-artifacts:/')}/{name}"


async def new_run(console, *names, experiment="0"):
    info = (await api(console, "runs/create", experiment_id=experiment))["run"]["info"]
    for name in names:
        assert (await console.client.put(url_of(info, name), content=name)).is_success
    return info, await console.md.files(await console.md.by_external_id(info["run_id"]))


async def test_a_deleted_experiment_goes_after_the_grace_period_which_frees_its_name(console, root):
    experiment = (await api(console, "experiments/create", name="old"))["experiment_id"]
    await new_run(console, "a", "b/ü c", experiment=experiment)
    model = (await api(console, "logged-models", experiment_id=experiment))["model"]["info"]
    await console.client.put(url_of(model, "MLmodel"), content="model")
    await api(console, "logged-models", experiment_id=experiment)
    await api(console, "experiments/delete", experiment_id=experiment)
    assert len((await api(console, "runs/search", experiment_ids=[experiment], run_view_type="ALL"))["runs"]) == 1
    assert not (await console.md.gc()).deleted
    preview, report = await console.md.gc(grace_s=0, dry_run=True), await console.md.gc(grace_s=0)
    assert (preview.files, preview.deleted, len(report.deleted)) == (report.files, report.deleted, 6)
    assert not list(root.iterdir())
    assert "file records" not in (await console.md.usage()).records
    assert not await api(console, "runs/search", experiment_ids=[experiment], run_view_type="ALL")
    await api(console, "experiments/create", name="old")


async def test_a_deleted_experiment_stays_while_it_has_an_active_run(console):
    experiment = (await api(console, "experiments/create", name="exp"))["experiment_id"]
    run = await train(console.md)
    await api(console, "experiments/delete", experiment_id=experiment)
    await api(console, "runs/restore", run_id=f"{run.id:032x}")
    report = await console.md.gc(grace_s=0)
    assert (report.deleted, list(report.kept)) == ({}, [int(experiment)])


async def test_registered_versions_outlive_their_run_and_logged_model(console, root):
    run, _ = await new_run(console, "model/weights", "model2")
    model = (await api(console, "logged-models", experiment_id="0"))["model"]["info"]
    await console.client.put(url_of(model, "weights"), content="logged")
    await api(console, "registered-models/create", name="m")
    await api(console, "model-versions/create", name="m", source=f"runs:/{run['run_id']}/model", run_id=run["run_id"])
    await api(
        console, "model-versions/create", name="m", source=f"models:/{model['model_id']}", model_id=model["model_id"]
    )
    await api(console, "runs/delete", run_id=run["run_id"])
    await api(console, f"logged-models/{model['model_id']}", "DELETE")
    assert (await console.md.gc(grace_s=0)).files.count == 1
    for version, content in (("1", "model/weights"), ("2", "logged")):
        location = await api(console, "model-versions/get-download-uri", "GET", name="m", version=version)
        assert (await console.get(url_of(location, "weights"))).text == content
    await api(console, "registered-models/delete", "DELETE", name="m")
    await console.md.gc(grace_s=0)
    assert contents(root) == []


async def test_a_deleted_file_is_not_served_even_before_it_is_removed(console, root):
    run, files = await new_run(console, "a", "b")
    await console.md.delete(files["a"], remove_files=False)
    await console.md.purge(await console.md.archive(files["b"]), remove_files=False)
    assert [(await console.get(url_of(run, name))).status_code for name in "ab"] == [404, 404]
    assert "files" not in await api(console, "artifacts/list", "GET", run_id=run["run_id"])
    await console.client.put(url_of(run, "a"), content="again")
    await console.md.gc(grace_s=0)
    assert contents(root) == [(await console.get(url_of(run, "a"))).content] == [b"again"]


async def test_an_upload_to_a_deleted_path_wins_or_is_told_to_retry(console):
    statuses = []
    for number in range(4):
        run, files = await new_run(console, "a")

        async def upload(url=url_of(run, "a")):  # noqa: B008
            statuses.append((await console.client.put(url, content="new")).status_code)

        await AsyncMetadata(Interleaved(console.md.store, number, upload)).delete(files["a"])
        if number:  # before the first write, the upload replaces what is then deleted
            assert ((await console.get(url_of(run, "a"))).text == "new") == (statuses[-1] == 200)
    assert statuses == [200, 200, 200, 429]


async def test_a_collection_during_an_upload_leaves_it(console):
    run, files = await new_run(console, "a")
    await console.md.delete(files["a"], remove_files=False)

    async def body():
        yield b"n"
        await console.md.gc(grace_s=0, unregistered=True, legacy=True)
        yield b"ew"

    assert (await console.client.put(url_of(run, "a"), content=body())).is_success
    assert (await console.get(url_of(run, "a"))).text == "new"


async def test_deleted_runs_are_purged_after_a_preview(console, root):
    run, active = await train(console.md, name="<b>"), await train(console.md)
    await console.md.alias("net@best", run.model)
    form = {"form_key": await form_key(console, f"/runs/{run.id}"), "runs": str(run.id)}
    await console.post("/change/runs/delete", data=form | {"confirmed": ""})
    assert "/change/runs/purge" in (await console.get("/runs?view=deleted")).text
    form["runs"] += f",{active.id}"
    preview = (await console.post("/change/runs/purge", data=form)).text
    assert all(text in preview for text in ("&lt;b&gt; would be deleted", "net@best", "would remove 1 file (4 B)"))
    assert len(contents(root)) == 4
    assert "removed 1 file" in (await console.post("/change/runs/purge", data=form | {"confirmed": ""})).text
    assert [run.id for run in await console.md.find("synod.run")] == [active.id]


async def test_the_console_deletes_an_experiment_but_no_file_outside_its_root(console, root, tmp_path, monkeypatch):
    (experiment,) = await console.md.contexts_of((await train(console.md)).id)
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "elsewhere"))
    await train(console.md)
    url = f"/change/{experiment.id}/purge"
    assert (await console.post(url, data={"confirmed": ""})).status_code == 403
    key = await form_key(console, f"/experiments/{experiment.id}")
    assert "out of reach" in (await console.post(url, data={"form_key": key, "confirmed": "", "keep": "models"})).text
    assert (contents(root), len(contents(tmp_path / "elsewhere"))) == ([b"weights"], 2)


async def test_a_version_without_a_manifest_keeps_the_natively_logged_files_that_its_source_names(console, root):
    md = console.md
    async with md.execution("synod.run", context="exp") as run:
        weights, other = [await run.log_artifact(b"w", name) for name in ("model/weights", "model2")]
    run_id = f"{run.id:032x}"
    await api(console, "registered-models/create", name="m")
    await MlflowStore(md, str(root)).registry.versions.create("m", f"runs:/{run_id}/model", run_id=run_id)  # as 0.4.0
    url = url_of(await api(console, "model-versions/get-download-uri", "GET", name="m", version="1"), "weights")
    await md.delete(other)
    assert (await console.get(url)).text == "w"
    await api(console, "runs/delete", run_id=run_id)
    report = await md.gc(grace_s=0)
    assert ((await console.get(url)).text, list(report.kept)) == ("w", [run.id])
    for target in (weights, run.id):
        with pytest.raises(Referenced, match="m@1"):
            await md.delete(target, keep="models")
    await md.delete(run.id, cascade=True)
    assert contents(root) == []


@pytest.mark.parametrize("suffix", ["", "/artifacts/data/*.csv"])
async def test_a_version_keeps_mlflows_uploads_below_its_uri(console, root, suffix):
    run, _ = await new_run(console, "data/a.csv")
    await console.md.draft("dataset", "rows", uri=f"{root}/0/{run['run_id']}{suffix}")
    await api(console, "runs/delete", run_id=run["run_id"])
    assert (await console.md.gc(grace_s=0)).deleted
    assert contents(root) == [b"data/a.csv"]
