"""A DELETE that reaches an object store late never removes what was written since."""

import asyncio
import threading
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest

from synod.console.mlflow.run_paths import ProxyPaths
from synod.filestore.remote import find_files
from synod.filestore.sources import Source
from synod.metadata.maintenance.space.collector import FileCollector
from synod.metadata.model.identifiers import external_id_of
from synod.metadata.objects.file_registry import FileRegistry
from synod.metadata.runs.lifecycle.run_directories import private_directory
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.transfer.backup.api import backup, restore
from tests.integration.filestore.bucket_site import API, PROXY, site, to_url
from tests.support.file_site import FileSite, Refused
from tests.support.nodes import eventually

__all__ = ["site"]

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.peers,
    pytest.mark.parametrize("storage", ["s3", "azure"], indirect=True),
]


@asynccontextmanager
async def late_delete(site, monkeypatch, artifact, *, is_resent):
    """Delete an artifact. The first DELETE of its file takes effect only after the block.

    If it ``is_resent``, a gateway reports a failure meanwhile, and the collector succeeds with its next attempt.
    Otherwise the collector waits, and loses its lease.
    """
    held, resume, leases, lock_lease = [], threading.Event(), [], FileCollector._lock_lease

    async def note_lease(collector):
        leases.append(await lock_lease(collector))
        return leases[-1]

    def hold(request):
        if request.method != "DELETE" or held:
            return None
        held.append(request)
        if not is_resent:
            resume.wait()
        return 503 if is_resent else None

    monkeypatch.setattr(FileCollector, "_lock_lease", note_lease)
    site.server.refuse = hold
    deletion = asyncio.create_task(site.md.delete(artifact))
    try:
        await eventually(lambda: held, "a DELETE")
        await (deletion if is_resent else leases[0].revoke())
        yield
    finally:
        resume.set()
        await deletion
    if is_resent:
        site.server.service.respond(held[0])


@pytest.mark.parametrize("is_resent", [False, True], ids=["lease lost", "resent"])
async def test_an_upload_to_the_same_name_stays(site, monkeypatch, is_resent):
    url = f"{site.url}/last.pt"
    for name in ("last.pt", "other"):
        (await site.http.put(f"{site.url}/{name}", content=b"same")).raise_for_status()
    for _ in range(3):  # also in the directories that it has moved to
        async with late_delete(site, monkeypatch, (await site.md.files(site.run))["last.pt"], is_resent=is_resent):
            (await site.http.put(url, content=b"same")).raise_for_status()
        assert (await site.http.get(url)).content == b"same"
    (await site.http.put(url, content=b"newer")).raise_for_status()
    assert not (await site.md.gc(grace_s=0)).errors
    listed = (await site.http.get(PROXY, params={"path": site.url.removeprefix(f"{PROXY}/")})).json()["files"]
    assert {file["path"]: int(file["file_size"]) for file in listed} == {"last.pt": 5, "other": 4}
    assert not (await site.md.check_files()).faults
    (await site.http.delete(url)).raise_for_status()
    assert (await site.http.get(url)).status_code == 404


async def test_an_upload_to_a_removed_file_of_a_deleted_model_is_refused(site, monkeypatch):
    info = (await site.http.post(f"{API}/logged-models", json={"experiment_id": "0"})).json()["model"]["info"]
    url = f"{to_url(info['artifact_uri'])}/MLmodel"
    (await site.http.put(url, content=b"first")).raise_for_status()
    async with late_delete(
        site, monkeypatch, await site.md.by_external_id(external_id_of(info["model_id"])), is_resent=True
    ):
        assert "removed as garbage" in (await site.http.put(url, content=b"second")).text


async def test_a_restored_file_stays(site, monkeypatch, tmp_path):
    url = f"{site.url}/last.pt"
    (await site.http.put(url, content=b"same")).raise_for_status()
    await backup(site.md, tmp_path / "backup")
    for _ in range(2):
        async with late_delete(site, monkeypatch, (await site.md.files(site.run))["last.pt"], is_resent=True):
            assert not (await restore(site.md, tmp_path / "backup")).problems
        assert (await site.http.get(url)).content == b"same"


def resend_deletions(site):
    """Let a gateway report a failure for the first DELETE of each object. Return those requests."""
    failed = {}

    def refuse(request):
        if request.method != "DELETE" or request.path in failed:
            return None
        failed[request.path] = request
        return 503

    site.server.refuse = refuse
    return failed.values()


@pytest.mark.parametrize("deleted", ["model/last.pt", "model"])
async def test_an_upload_after_the_clients_own_deletion_stays(site, storage, deleted):
    url, requests = f"{site.url}/model/last.pt", resend_deletions(site)
    for content in (b"first", b"second", b"third"):
        (await site.http.put(url, content=content)).raise_for_status()
        (await site.http.delete(f"{site.url}/{deleted}")).raise_for_status()
        assert (await site.http.get(url)).status_code == 404
        assert not find_files(Source(storage.url))
    (await site.http.put(url, content=b"last")).raise_for_status()
    for request in list(requests):
        site.server.service.respond(request)
    assert (await site.http.get(url)).content == b"last"
    assert not (await site.md.check_files()).faults


async def test_the_reads_of_an_upload_grow_with_the_logarithm_of_the_earlier_deletions(site, monkeypatch):
    url, places = f"{site.url}/last.pt", []
    registry = site.md.backend.files
    store = await registry.identity.read()
    directories = [private_directory(store, site.run.id, generation) for generation in range(200)]
    for directory in (site.url.removeprefix(f"{PROXY}/"), *directories):
        await registry.retire(parse_path(f"/{directory}"), ["last.pt"])
    private_path = ProxyPaths.private_path
    monkeypatch.setattr(ProxyPaths, "private_path", lambda *each: places.append(each[2:]) or private_path(*each))
    (await site.http.put(url, content=b"last")).raise_for_status()
    assert (200,) in places
    assert len(set(places)) <= 20
    assert (await site.http.get(url)).content == b"last"


@pytest.mark.parametrize("is_resent", [False, True], ids=["first attempt", "resent"])
async def test_a_model_takes_a_deleted_file_again_where_no_request_can_remove_it(site, is_resent):
    info = (await site.http.post(f"{API}/logged-models", json={"experiment_id": "0"})).json()["model"]["info"]
    url = f"{to_url(info['artifact_uri'])}/MLmodel"
    (await site.http.put(url, content=b"first")).raise_for_status()
    requests = resend_deletions(site) if is_resent else []
    (await site.http.delete(url)).raise_for_status()
    (await site.http.put(url, content=b"second")).raise_for_status()
    for request in list(requests):
        site.server.service.respond(request)
    assert (await site.http.get(url)).content == b"second"


async def test_a_frozen_version_in_a_later_directory_refuses_a_deletion(site, monkeypatch, tmp_path):
    files = FileSite(site.http, site.md, None, tmp_path)
    run = await files.new_run()
    monkeypatch.setattr(FileRegistry, "reinstate", AsyncMock())
    for _ in range(2):
        await files.put(run, "model/MLmodel", b"earlier")
        await files.file("DELETE", await files.uri(run, "model"))
    await files.put(run, "model/MLmodel", b"last")
    await files.register(run, "model")
    await site.md.freeze_versions()
    with pytest.raises(Refused):
        await files.file("DELETE", await files.uri(run, "model"))


async def test_a_version_gets_the_replacements_of_its_deleted_files(site, storage, monkeypatch, tmp_path):
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    files, requests = FileSite(site.http, site.md, storage.url, tmp_path), resend_deletions(site)
    for name in ("MLmodel", "weights"):
        await files.put(site.run.id, f"model/{name}", b"first")
    version = await files.register(site.run.id, "model")
    for deleted, names in (("model/weights", ("MLmodel", "weights")), ("model", ("MLmodel", "shard"))):
        await files.file("DELETE", await files.uri(site.run.id, deleted))
        for name in names:
            await files.put(site.run.id, f"model/{name}", deleted.encode())
        for request in list(requests):
            site.server.service.respond(request)
        assert await files.version(version) == dict.fromkeys(names, deleted.encode())
    assert not (await site.md.check_files()).faults
