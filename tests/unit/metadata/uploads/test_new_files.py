"""An upload without a lock is checked before its file appears, and ends as one with a lock would in every race."""

import asyncio
import contextlib
import errno
import hashlib
import os

import pytest

from replica.client.errors import Unavailable
from synod.metadata.maintenance.space.collector import FileCollector
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads import new_files
from synod.metadata.uploads.file_locks import FileLock, UploadTarget
from synod.metadata.uploads.files import record_upload
from tests.support.file_site import Refused
from tests.support.space import contents
from tests.support.uploads import interrupt
from tests.unit.console.artifacts.file_layer_support import site

__all__ = ["site"]


@pytest.fixture
async def run(site):
    """A run whose next upload needs no lock."""
    run = await site.new_run()
    await site.put(run, "model/first", b"first")
    return run


async def assert_recorded(site, run, content):
    assert await site.tree(run, "model/new") == content
    assert (await site.md.files(run))["model/new"].digest.endswith(hashlib.sha256(content).hexdigest())
    assert (await site.md.check_files()).faults == []


async def test_the_file_is_recorded_and_collected_with_its_run(site, run):
    await site.put(run, "model/new", b"new")
    await assert_recorded(site, run, b"new")
    assert await site.version(await site.register(run, "model")) == {"first": b"first", "new": b"new"}
    await site.call("DELETE", "registered-models/delete", name="net")
    await site.call("POST", "runs/delete", run_id=(await site.md.get(run)).mlflow_id)
    await site.md.gc(grace_s=0)
    assert contents(site.root) == []


@pytest.mark.parametrize(("moment", "winner"), [("before", b"ours"), ("after", b"theirs")])
async def test_of_two_uploads_to_a_path_the_later_bytes_have_their_digest(site, run, monkeypatch, moment, winner):
    pending = interrupt(monkeypatch, moment, lambda: site.put(run, "model/new", b"theirs"))
    await site.put(run, "model/new", b"ours")
    assert not pending
    await assert_recorded(site, run, winner)


async def test_it_never_replaces_a_file_that_another_upload_has_recorded_meanwhile(site, run, monkeypatch):
    async def upload_and_protect():
        await site.put(run, "model/new", b"theirs")
        await site.register(run, "model")
        await site.md.freeze_versions(enabled=True)

    interrupt(monkeypatch, "before", upload_and_protect)
    with pytest.raises(Refused, match="protects its versions"):
        await site.put(run, "model/new", b"ours")
    assert await site.version("net@1") == {"first": b"first", "new": b"theirs"}


async def test_a_version_that_was_protected_since_the_previous_upload_gets_no_file(site, run):
    await site.register(run, "model")
    await site.md.freeze_versions(enabled=True)
    with pytest.raises(Refused, match="protects its versions"):
        await site.put(run, "model/new", b"new")
    assert contents(site.root) == [b"first"]


@pytest.mark.parametrize("moment", ["before", "after"])
async def test_a_version_that_is_registered_during_the_upload_gets_its_file(site, run, monkeypatch, moment):
    await site.md.freeze_versions(enabled=True)
    pending = interrupt(monkeypatch, moment, lambda: site.register(run, "model"))
    await site.put(run, "model/new", b"new")
    assert not pending
    assert await site.version("net@1") == {"first": b"first", "new": b"new"}
    await assert_recorded(site, run, b"new")


async def test_a_file_that_is_gone_after_a_collection_during_the_upload_is_written_again(site, run, monkeypatch):
    await site.put(run, "garbage", b"garbage")

    async def collect():
        await site.md.delete((await site.md.files(run))["garbage"])
        next(site.root.rglob("new")).unlink()

    interrupt(monkeypatch, "after", collect)
    await site.put(run, "model/new", b"new")
    await assert_recorded(site, run, b"new")


async def test_no_file_appears_while_its_directory_is_being_collected(site, run, monkeypatch):
    await site.put(run, "garbage", b"garbage")
    forget = FileCollector._forget

    async def upload_first(*arguments, **options):
        with pytest.raises(Refused, match="429"):
            await site.put(run, "model/new", b"new")
        await forget(*arguments, **options)

    monkeypatch.setattr(FileCollector, "_forget", upload_first)
    await site.md.delete((await site.md.files(run))["garbage"])
    assert contents(site.root) == [b"first"]


async def test_the_retry_of_an_upload_that_failed_after_its_file_appeared_records_it(site, run, monkeypatch):
    async def fail():
        raise Unavailable("no quorum")

    interrupt(monkeypatch, "after", fail)
    with pytest.raises(Refused, match="503"):
        await site.put(run, "model/new", b"lost")
    assert "model/new" not in await site.md.files(run)
    await site.put(run, "model/new", b"new")
    await assert_recorded(site, run, b"new")


async def test_a_file_system_without_hard_links_takes_the_upload(site, run, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "link", refuse)
    await site.put(run, "model/new", b"new")
    await assert_recorded(site, run, b"new")
    assert sorted(contents(site.root)) == [b"first", b"new"]


async def test_a_compaction_between_its_reads_does_not_fail_the_upload(site, run, monkeypatch):
    read_again, compactions = TransactionBuilder.read_again, []

    async def compact_first(txn, known):
        await site.md.store.put("other", b"")
        compactions.append(await site.md.store.compact(await site.md.revision()))
        return await read_again(txn, known)

    await site.md.store.put("other", b"")
    monkeypatch.setattr(TransactionBuilder, "read_again", compact_first)
    await site.put(run, "model/new", b"new")
    assert compactions
    await assert_recorded(site, run, b"new")


async def test_a_protected_version_that_copies_the_directory_during_the_upload_does_not_fail_it(site, run, monkeypatch):
    await site.log(run, "model/native", b"native")  # a version of files in two places gets copies of them
    await site.md.freeze_versions(enabled=True)
    pending = interrupt(monkeypatch, "after", lambda: site.register(run, "model"))
    await site.put(run, "model/new", b"new")
    assert not pending
    await assert_recorded(site, run, b"new")


async def test_its_digest_does_not_stay_with_bytes_that_took_the_place_of_its_deleted_file(site, run, monkeypatch):
    async def delete_and_create():
        file = next(site.root.rglob("new"))
        await site.file("DELETE", await site.uri(run, "model/new"))
        file.write_bytes(b"lost")  # by an upload without a lock, whose console then dies

    interrupt(monkeypatch, "after", delete_and_create)
    await site.put(run, "model/new", b"ours")
    await assert_recorded(site, run, b"lost")


@pytest.mark.parametrize("is_protected", [False, True])
async def test_a_version_that_has_copied_the_directory_gets_the_file_unless_it_is_protected(site, run, is_protected):
    await site.log(run, "model/native", b"native")
    version, files = await site.register(run, "model"), {"first": b"first", "native": b"native"}
    await site.md.freeze_versions(enabled=is_protected)
    with pytest.raises(Refused, match="protects its versions") if is_protected else contextlib.nullcontext():
        await site.put(run, "model/new", b"new")
        files["new"] = b"new"
    assert await site.version(version) == await site.tree(run, "model") == files


@pytest.mark.parametrize("known_as", ["registration", "artifact"])
async def test_a_path_that_the_store_knows_takes_the_lock_even_if_it_has_no_file(site, run, monkeypatch, known_as):
    uri = next(site.root.rglob("first")).with_name("new").as_uri()

    async def choose(_):
        return UploadTarget(uri, run, "model/new")

    if known_as == "artifact":
        await record_upload(site.md, run, "model/new", uri, f"sha256:{hashlib.sha256(b'lost').hexdigest()}")
    else:
        await (lock := FileLock(site.md.backend, choose)).acquire()
        await lock.release(None, is_stored=False)
    pending = interrupt(monkeypatch, "before", lambda: asyncio.sleep(0))
    await site.put(run, "model/new", b"new")
    assert pending
    await assert_recorded(site, run, b"new")


async def test_the_file_of_a_cancelled_request_is_recorded(site, run, monkeypatch):
    upload, recorded = new_files.NewFileUpload.run, asyncio.Event()

    async def run_and_report(*arguments):
        is_recorded = await upload(*arguments)
        recorded.set()
        return is_recorded

    async def cancel():
        request.cancel()

    monkeypatch.setattr(new_files.NewFileUpload, "run", run_and_report)
    interrupt(monkeypatch, "after", cancel)
    request = asyncio.create_task(site.put(run, "model/new", b"new"))
    with pytest.raises(asyncio.CancelledError):
        await request
    await recorded.wait()
    await assert_recorded(site, run, b"new")
