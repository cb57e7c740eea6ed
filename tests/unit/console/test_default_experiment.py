"""The experiment ``default`` takes no run that has another live experiment, and `gc` spares those that it once took."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from synod.metadata import AsyncMetadata
from synod.metadata.model import DELETED_PROPERTY, is_deleted, now_ms
from synod.metadata.runs.lifecycle.trash import cause_of
from synod.metadata.transfer import export, import_records
from tests.support.space import train
from tests.unit.console.editing.deletion_support import api, root  # noqa: F401 - a fixture


@pytest.fixture
async def ids(console):
    md = console.md
    scratch, fold = await train(md, "default"), await train(md, ["default", "paper"])
    default, paper = [(await md.by_name("synod.experiment", name)).id for name in ("default", "paper")]
    return SimpleNamespace(scratch=scratch.id, fold=fold.id, default=default, paper=paper)


async def mark_as_release_8(md, *ids):
    async def build(txn):
        for each in ids:
            before = await md.backend.writer.read_for_update(txn, each)
            await md.backend.writer.replace(txn, before, replace(before, custom={DELETED_PROPERTY: now_ms()}))

    await md.backend.db.transact("delete run", build)


async def test_only_default_spares_a_shared_run_and_its_logged_model(console, ids):
    md, run_id = console.md, (await console.md.get(ids.fold)).mlflow_id
    model = (await api(console, "logged-models", experiment_id=str(ids.default)))["model"]["info"]["model_id"]
    await api(console, "runs/outputs", run_id=run_id, models=[{"model_id": model}])
    await api(console, "experiments/delete", experiment_id=str(ids.default))
    assert (cause_of(await md.get(ids.scratch)), is_deleted(await md.get(ids.fold))) == ("default", False)
    await api(console, f"logged-models/{model}", "GET")
    await api(console, "experiments/delete", experiment_id=str(ids.paper))
    await api(console, "experiments/restore", experiment_id=str(ids.default))
    assert (is_deleted(await md.get(ids.scratch)), cause_of(await md.get(ids.fold))) == (False, "experiment")
    assert ids.fold in (await md.gc(grace_s=0)).deleted


@pytest.mark.parametrize("then", ["nothing", "train", "delete"])
async def test_gc_spares_and_lists_what_an_earlier_release_took_with_default(console, ids, then):
    md = console.md
    await mark_as_release_8(md, ids.scratch, ids.fold, ids.default)
    if then == "train":
        await train(md, "default")
    elif then == "delete":
        await md.delete(ids.default, cascade=True)
    for _ in range(2):
        assert "restore it" in (await md.gc(grace_s=0)).kept[ids.fold]
    scratch, fold = await md.backend.reader.objects_at([ids.scratch, ids.fold], await md.revision())
    assert (scratch, is_deleted(fold)) == (None, True)
    await api(console, "runs/delete", run_id=fold.mlflow_id)
    assert ids.fold in (await md.gc(grace_s=0)).deleted


async def test_gc_takes_a_shared_run_if_default_was_never_deleted(console, ids):
    await mark_as_release_8(console.md, ids.fold)
    assert ids.fold in (await console.md.gc(grace_s=0)).deleted


async def test_a_copy_of_the_store_also_spares_what_an_earlier_release_took(console, ids):
    md, copy = console.md, AsyncMetadata(console.md.store, prefix="copy/")
    await mark_as_release_8(md, ids.fold, ids.default)
    await train(md, "default")  # only the history of the experiment now shows that it was deleted
    await import_records(copy, [record async for record in export(md)])
    report = await copy.gc(grace_s=0, dry_run=True)
    assert (len(report.deleted), ["restore it" in why for why in report.kept.values()]) == (0, [True])


async def test_a_spared_run_logs_a_model_into_its_live_experiment(console, ids):
    run_id = (await console.md.get(ids.fold)).mlflow_id
    await api(console, "experiments/delete", experiment_id=str(ids.default))
    reported = (await api(console, "runs/get", "GET", run_id=run_id))["run"]["info"]["experiment_id"]
    info = (await api(console, "logged-models", experiment_id=reported, source_run_id=run_id))["model"]["info"]
    assert info["experiment_id"] == str(ids.paper)
    await api(console, f"logged-models/{info['model_id']}", "GET")
