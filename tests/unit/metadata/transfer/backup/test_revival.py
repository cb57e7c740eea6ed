"""A restore undoes the deletion of a model or a run, and no other purge unless it is asked to."""

import itertools

import pytest

from synod.metadata.assets.versions import AssetStore
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.storage.database import Database

from .restore_support import call
from .support import content_of, train

pytestmark = pytest.mark.heavy

WHOLE = {"1": b"a0", "2": b"b0", "3": b"c0"}


@pytest.fixture
def backup(md, tmp_path):
    """A backup of three runs with a version each. The second is in production, and the third is ``best``."""
    for name in "abc":
        train(md, name, name.encode())
    md.set_stage("net@2", "Production")
    md.backup(tmp_path / "backup")
    yield tmp_path / "backup"
    md.gc(grace_s=0, unregistered=True)
    assert md.check_files().faults == []


@pytest.fixture(params=["recorded", "earlier release"])
def causes(request, monkeypatch):
    write = AssetStore.write_purge
    if request.param != "recorded":
        monkeypatch.setattr(AssetStore, "write_purge", lambda *args, **changes: write(*args[:3], b"", **changes))


def registry(md, root, change):
    call(md, lambda inner: change(MlflowStore(inner, str(root)).registry))
    md.gc(grace_s=0)


def delete_model(md, root):
    registry(md, root, lambda store: store.models.delete("net"))


def contents(md, name="net"):
    return {each.version: content_of(each) for each in md.versions(name) if each.state == "PUBLISHED"}


def promoted(md, name="net"):
    return md.resolve(f"{name}@best").version, md.tags(f"{name}@2").get("synod.stage")


@pytest.mark.usefixtures("causes")
def test_a_named_model_comes_back_without_what_was_purged_before(md, root, backup):
    before = md.resolve("net@3")
    registry(md, root, lambda store: store.versions.delete("net", "1"))
    md.alias("net@best", None)
    delete_model(md, root)
    revision = md.revision()
    planned = md.restore(backup, models="net", dry_run=True).imported
    assert md.revision() == revision
    report = md.restore(backup, models="net").imported
    assert (report.revived, report.revivable) == (["net@2", "net@3"], ["net@1"])
    assert (planned.revived, planned.added, planned.conflicts) == (report.revived, report.added, report.conflicts)
    assert (contents(md), promoted(md)) == ({"2": b"b0", "3": b"c0"}, ("3", "Production"))
    after = md.resolve("net@3")
    assert (after.id, after.step, after.metrics) == (before.id, 2, before.metrics)
    assert md.restore(backup, models="net", revive_purged=True).imported.revived == ["net@1"]
    assert contents(md) == WHOLE


@pytest.mark.usefixtures("causes")
@pytest.mark.parametrize("selection", [{}, {"runs": "twice"}])
def test_a_deleted_run_comes_back_with_the_versions_that_it_still_had(md, backup, tmp_path, selection):
    with md.execution("Train", name="twice") as run:
        for content in (b"pruned", b"last"):
            (tmp_path / "weights").write_bytes(content)
            run.log_model(tmp_path / "weights", "net")
    md.backup(backup)
    md.prune(run.id, pattern="net")
    md.delete(run.id, cascade=True)
    assert md.restore(backup, models="net").imported.revived == []
    assert md.restore(backup, **selection).imported.revived == ["net@5"]
    assert contents(md) == WHOLE | {"5": b"last"}
    assert [each.name for each in md.model_versions(run="Train:twice")] == ["net@5"]


def test_only_its_name_brings_a_model_back_and_does_so_every_time(md, root, backup):
    for _ in range(2):
        delete_model(md, root)
        assert md.restore(backup).imported.revivable == ["net@1", "net@2", "net@3"]
        md.restore(backup, models="net")
        assert (contents(md), promoted(md)) == (WHOLE, ("3", "Production"))


@pytest.mark.parametrize("has_description", [False, True])
def test_a_namesake_stays_as_it_is(md, root, backup, has_description):
    name = f"net~restored-{md.asset('net').id}"
    delete_model(md, root)
    if has_description:
        md.restore(backup)
    train(md, "new", b"new")
    for _ in range(2):
        report = md.restore(backup, models="net").imported
        assert (name in report.renamed[0], report.conflicts) == (True, [])
    assert (contents(md), md.resolve("net@best").name) == ({"1": b"new0"}, "net@1")
    assert (contents(md, name), promoted(md, name)) == (WHOLE, ("3", "Production"))


def test_a_revived_version_does_not_take_its_stage_back_from_another(md, root, backup):
    registry(md, root, lambda store: store.versions.delete("net", "2"))
    md.set_stage("net@1", "Production")
    md.restore(backup, revive_purged=True)
    assert (contents(md), promoted(md)) == (WHOLE, ("3", None))


def test_a_version_that_was_in_use_during_the_deletion_is_published_again(md, root, backup):
    md.package("bundle", ["net@2"])
    delete_model(md, root)
    md.restore(backup, models="net")
    assert (contents(md), promoted(md)) == (WHOLE, ("3", "Production"))


def test_a_revival_that_is_interrupted_after_each_write_ends_whole(md, root, backup, monkeypatch):
    transact = Database.transact

    async def interrupt(db, action, *args, **options):
        before = await db.revision()
        result = await transact(db, action, *args, **options)
        if action and await db.revision() != before:
            raise InterruptedError
        return result

    delete_model(md, root)
    with monkeypatch.context() as patch:
        patch.setattr(Database, "transact", interrupt)
        for interruptions in itertools.count():
            try:
                md.restore(backup, models="net")
                break
            except InterruptedError:
                assert interruptions < 20
    assert interruptions >= 6
    assert (contents(md), promoted(md)) == (WHOLE, ("3", "Production"))
