"""A deletion that overlaps an upload of the same path leaves both the file and its record, or neither."""

import asyncio
import contextvars
from unittest.mock import AsyncMock

import pytest

from replica.client import ConditionFailed
from synod.console.artifacts.root import ArtifactRoot
from synod.console.mlflow import uploads
from synod.metadata.uploads.file_locks import FileLock
from tests.support.file_site import Refused
from tests.support.uploads import interrupt
from tests.unit.console.artifacts.file_layer_support import site

__all__ = ["site"]


async def assert_consistent(site, run):
    assert set(await site.md.files(run)) == set(await site.native(run, "."))
    assert (await site.md.check_files()).faults == []


@pytest.fixture
async def run(site):
    run = await site.new_run()
    await site.put(run, "other", b"other")
    return run


async def delete(site, run, name):
    await site.file("DELETE", await site.uri(run, name))


@pytest.mark.parametrize("deleted", ["model/file", "model"])
async def test_a_deletion_before_the_commit_of_an_upload_with_a_lock(site, run, monkeypatch, deleted):
    await site.put(run, "model/file", b"old")
    release, context = FileLock.release, contextvars.copy_context()

    async def delete_first(*arguments, **options):
        monkeypatch.setattr(FileLock, "release", release)
        await asyncio.create_task(delete(site, run, deleted), context=context)
        return await release(*arguments, **options)

    monkeypatch.setattr(FileLock, "release", delete_first)
    with pytest.raises(Refused, match=r"429 .*deleted while it was uploaded"):
        await site.put(run, "model/file", b"new")
    await assert_consistent(site, run)
    await site.put(run, "model/file", b"new")
    assert await site.tree(run, "model/file") == b"new"


async def test_a_deletion_before_the_commit_of_an_upload_without_a_lock(site, run, monkeypatch):
    pending = interrupt(monkeypatch, "after", lambda: delete(site, run, "file"))
    await site.put(run, "file", b"new")
    assert not pending
    await assert_consistent(site, run)


@pytest.mark.parametrize("has_version", [False, True])
async def test_an_upload_between_the_two_steps_of_a_deletion(site, run, monkeypatch, has_version):
    await site.put(run, "model/file", b"old")
    await site.put(run, "model/kept", b"kept")
    version = has_version and await site.register(run, "model")
    forget_files, context = uploads._forget_files, contextvars.copy_context()

    async def upload_afterwards(*arguments):
        monkeypatch.setattr(uploads, "_forget_files", forget_files)
        await forget_files(*arguments)
        await asyncio.create_task(site.put(run, "model/file", b"new"), context=context)

    monkeypatch.setattr(uploads, "_forget_files", upload_afterwards)
    await delete(site, run, "model/file")
    await assert_consistent(site, run)
    assert not version or await site.version(version) == {"kept": b"kept"}


async def test_a_deletion_does_not_take_a_failed_lookup_for_a_missing_file(site, run, monkeypatch):
    await site.put(run, "file", b"old")
    unregister, context = uploads.unregister_deleted, contextvars.copy_context()

    async def upload_first(*arguments):
        monkeypatch.setattr(uploads, "unregister_deleted", unregister)
        await asyncio.create_task(site.put(run, "file", b"new"), context=context)
        patch.setattr(ArtifactRoot, "stat", lambda *_: None)
        return await unregister(*arguments)

    monkeypatch.setattr(uploads, "unregister_deleted", upload_first)
    with monkeypatch.context() as patch:
        await delete(site, run, "file")
    assert await site.tree(run, "file") == b"new"


async def test_a_deletion_gives_up_on_a_registration_that_keeps_changing(site, monkeypatch):
    uri = (await site.call("POST", "logged-models", experiment_id="0"))["model"]["info"]["artifact_uri"]
    await site.file("PUT", f"{uri}/file", b"old")
    conflicts = [ConditionFailed("changed", 1)] * 1000
    with monkeypatch.context() as patch:
        patch.setattr(type(site.md.store), "delete", AsyncMock(side_effect=[*conflicts, None]))
        with pytest.raises(Refused, match="delete it again"):
            await site.file("DELETE", f"{uri}/file")
    await site.file("DELETE", f"{uri}/file")
