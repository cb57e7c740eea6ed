"""What the console, clients, gc and backups need of an artifact root, on every kind of storage."""

import random
from contextlib import suppress
from urllib.parse import quote

import httpx
import pytest

import synod
from replica.client import connect_async
from synod.console import Settings, create_app
from synod.datasets.content import AccessDenied, Unavailable, WriteFailed, download, upload
from synod.datasets.content.publishing import version_files
from synod.datasets.content.transfer import describe
from synod.filestore.listing import list_files
from synod.filestore.sources import Source
from synod.metadata import AsyncMetadata
from synod.metadata.storage.file_paths import upload_directory
from synod.metadata.storage.file_storage import StoredDirectory
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.transfer.backup import api as backups
from tests.integration.access.support import console_client
from tests.support.file_names import contents, make
from tests.support.object_stores import PAGE_ITEMS
from tests.support.s3 import BUCKET
from tests.support.space import fetch, train
from tests.support.traces import V3, TraceClient, span, trace_id

PROXY = "/api/2.0/mlflow-artifacts/artifacts"

NAMES = ["aten::add.json", "a*", "ab", "a[b]", "a?", "a#b", "a#c", "a%2Fb%003a", "a", "s3:", "{a,b} +&ü;"]
NAMES += ["a?versionId=1", "a?versionid=1", "a#1700000000000000"]
"""Names that look like patterns, URLs, or versions of an object."""

SERVICES = [
    pytest.param(name, marks=[pytest.mark.peers, pytest.mark.timeout(600)]) for name in ("s3", "azure", "google")
]

every_storage = pytest.mark.parametrize("storage", ["directory", "memory", *SERVICES], indirect=True)
every_service = pytest.mark.parametrize("storage", SERVICES, indirect=True)


@pytest.fixture
async def md(storage):
    async with connect_async("memory:") as store:
        yield AsyncMetadata(store)


@pytest.fixture
async def console(storage):
    store = connect_async("memory:")
    app = create_app(Settings(endpoints="memory:", artifacts=storage.url), connect=lambda *_, **__: store)
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1") as client,
    ):
        yield client


async def call(console, method, path, **options):
    return (await console.request(method, f"{PROXY}/{quote(path)}", **options)).raise_for_status()


async def listed(console, path):
    response = (await console.get(PROXY, params={"path": path})).raise_for_status()
    return {file["path"]: file.get("file_size") for file in response.json().get("files", [])}


def below(storage, directory):
    return {name[len(directory) :]: size for name, size in storage.files().items() if name.startswith(directory)}


def span_files(storage):
    return [name for name in storage.files() if name.endswith(".json.gz")]


def fetch_upload(stored, target):
    return download(stored.uri, stored.digest, stored.properties, target)


@every_storage
async def test_the_console_uploads_lists_downloads_and_deletes(storage, console):
    for name, content in {"a/b/c.txt": b"old", "a/b2/d": b"d", "a/empty": b"", "a/empty2": b"\0\1"}.items():
        await call(console, "PUT", name, content=content)
    await call(console, "PUT", "a/b/c.txt", content=b"0123456789")
    assert await listed(console, "a") == {"b": None, "b2": None, "empty": 0, "empty2": 2}
    assert await listed(console, "a/b") == {"c.txt": 10}
    assert await listed(console, "a/b/c.txt") == await listed(console, "a/empty") == await listed(console, "no") == {}
    assert [(await call(console, "GET", name)).content for name in ("a/b/c.txt", "a/empty")] == [b"0123456789", b""]
    for wanted, status, content in [("2-4", 206, b"234"), ("7-", 206, b"789"), ("-2", 206, b"89"), ("10-", 416, b"")]:
        response = await console.get(f"{PROXY}/a/b/c.txt", headers={"range": f"bytes={wanted}"})
        assert (response.status_code, response.content) == (status, content)
    for name in ("a/empty", "a/b", "a/missing"):
        await call(console, "DELETE", name)
    assert below(storage, "a/") == {"b2/d": 1, "empty2": 2}
    assert await listed(console, "a") == {"b2": None, "empty2": 2}
    for missing in ("a/b/c.txt", "a"):
        assert (await console.get(f"{PROXY}/{missing}")).json()["error_code"] == "RESOURCE_DOES_NOT_EXIST"


@every_storage
async def test_a_file_and_a_directory_do_not_replace_each_other_and_the_root_stays(storage, console):
    await call(console, "PUT", "a/b", content=b"kept")
    for method, path in [("DELETE", ""), *(("PUT", each) for each in ("a", "a/b/c", "a/b/c/d", "", "n" * 256))]:
        assert (await console.request(method, f"{PROXY}/{path}", content=b"x")).status_code == 400
    assert (await call(console, "GET", "a/b")).content == b"kept"


@every_service
async def test_a_name_that_is_both_an_object_and_a_prefix_is_listed_and_deleted(storage, console):
    storage.put({"run/model": b"x"})
    storage.put({"run/model/weights": b"x", "run/other": b"x"})
    assert set(await listed(console, "run")) == {"model", "other"}
    await call(console, "DELETE", "run/model")
    assert below(storage, "run/") == {"other": 1}


@pytest.mark.heavy
@every_storage
async def test_the_console_takes_names_literally(storage, console):
    for name in NAMES:
        await call(console, "PUT", f"odd/{name}/{name}", content=name.encode())
    left = {f"{name}/{name}": len(name.encode()) for name in NAMES}
    assert len(await listed(console, "odd")) == len(NAMES)
    for number, name in enumerate(NAMES):
        assert below(storage, "odd/") == left
        assert list((await listed(console, f"odd/{name}")).values()) == [left.pop(f"{name}/{name}")]
        assert (await call(console, "GET", f"odd/{name}/{name}")).text == name
        await call(console, "DELETE", f"odd/{name}/{name}" if number % 2 else f"odd/{name}")
    assert below(storage, "odd/") == {}


@pytest.mark.heavy
@every_storage
async def test_clients_gc_and_backups_take_names_literally(storage, md, tmp_path, monkeypatch):
    def names_in(directory):
        return sorted(name.rpartition("/")[2] for name in below(storage, f"{directory}::[x]*#?/"))

    root, backup, restored = (f"{storage.url}/{name}::[x]*#?" for name in ("root", "backup", "restored"))
    monkeypatch.setenv("SYNOD_ARTIFACTS", root)
    tree = {f"{name}/{name}": f"in {name}".encode() for name in NAMES}
    await md.define_type("Train", kind="execution")
    async with md.execution("Train") as run:
        files = {name: await run.log_artifact(name.encode(), name, keep=1) for name in NAMES}
        await run.log_model(make(tmp_path / "model", tree), "net")
    assert names_in("root") == sorted(2 * NAMES)
    assert [fetch_files(file, None, None).read_text() for file in files.values()] == NAMES
    assert (await md.check_files()).faults == []
    assert (await backups.backup(md, backup)).problems == []
    await md.delete(files["a*"])
    await md.gc(grace_s=0)
    assert sorted([*names_in("root"), "a*"]) == sorted(2 * NAMES)
    await md.purge(await md.archive(await md.resolve("net")))
    await md.gc(grace_s=0)
    assert sorted([*names_in("root"), "a*"]) == sorted(NAMES)
    monkeypatch.setenv("SYNOD_ARTIFACTS", restored)
    async with connect_async("memory:") as second:
        await backups.restore(copy := AsyncMetadata(second), backup)
        assert names_in("restored") == sorted(2 * NAMES)
        assert contents(fetch_files(await copy.resolve("net"), None, None)) == tree


@pytest.mark.heavy
@every_storage
async def test_listings_go_beyond_one_page(storage, console, md):
    await train(md, "kept")
    stray = upload_directory((await md.usage()).store, 1, "f-" + "0" * 32)
    names = [f"{number:04}" for number in range(2 * PAGE_ITEMS + 1)]
    storage.put({f"{directory}/{name}": b"x" for directory in ("many", stray) for name in names} | {"many/z/z": b"x"})
    assert await listed(console, "many") == dict.fromkeys(names, 1) | {"z": None}
    assert list_files(Source(f"{storage.url}/many"), hidden=True).names == [*names, "z/z"]
    await call(console, "DELETE", "many")
    assert list((await md.gc(unregistered=True)).files_left) == ["grace"]
    assert (await md.gc(unregistered=True, grace_s=0)).files.count == len(names)
    assert below(storage, "many/") == below(storage, stray) == {}


@pytest.mark.heavy
@every_storage
def test_a_confirmed_listing_finds_files_and_their_absence(storage):
    def list_names(path):
        return sorted(StoredDirectory(f"{storage.url}/", path, None).files(confirm=True))

    assert list_names("a/b") == []
    storage.put({"a/b/c": b"c", "a/bb": b"bb"})
    assert [list_names(path) for path in ("a/b", "a/bb", "a/none", "none/none")] == [["c"], [""], [], []]


@every_storage
async def test_deleted_runs_leave_no_files(storage, md):
    kept, deleted, collected = [await train(md, "runs") for _ in range(3)]
    assert (await md.delete(deleted.id, cascade=True)).files.count == 2
    await md.delete(collected.id, cascade=True, remove_files=False)
    report = await md.gc(grace_s=0)
    assert (report.files.count, report.files_left, report.errors) == (2, {}, [])
    assert sorted(storage.files().values()) == [4, 7]
    assert (fetch(kept.file), fetch(kept.model)) == (b"plot", b"weights")


@every_storage
async def test_spans_are_written_read_and_removed(storage, console):
    client, identity = TraceClient(console), trace_id(1)
    for number in (1, 2, 2):
        (await client.export(span(identity, number))).raise_for_status()
    assert len((await client.get(identity))["spans"]) == len(span_files(storage)) == 2
    await client.post("traces/delete-traces", {"experiment_id": "0", "request_ids": [identity]})
    assert not span_files(storage)


@every_storage
def test_changes_by_another_client_are_seen(storage):
    pytest.importorskip("pandas")
    with synod.connect("memory:") as store:
        md = synod.Metadata(store)
        for name, rows, total in [("a.csv", 1, 1), ("a.csv", 3, 3), ("b::[1]#.csv", 2, 5)]:
            storage.put({f"sales/{name}": b"x,y\n" + b"1,2\n" * rows})
            assert (
                len(md.open(md.draft("dataset", "sales", data=f"{storage.url}/sales/", copy=False)).to_pandas())
                == total
            )


@every_service
@pytest.mark.filterwarnings("ignore:Sending a large body directly:ResourceWarning")  # aiohttp, about both drivers
async def test_a_file_of_several_parts_passes_between_the_console_and_a_client(storage, console, tmp_path):
    content = random.Random(0).randbytes(storage.multipart_bytes)
    stored = upload(make(tmp_path, {"weights": content}) / "weights", storage.url)
    assert (await call(console, "GET", stored.uri.removeprefix(f"{storage.url}/"))).content == content
    await call(console, "PUT", "large", content=content)
    assert fetch_upload(describe(f"{storage.url}/large"), tmp_path / "out").read_bytes() == content


@every_service
async def test_brief_throttling_is_not_noticed(storage, console, md, tmp_path):
    refused = set()

    def refuse_every_other_attempt(request):
        refused.symmetric_difference_update({key := (request.method, request.target, len(request.body))})
        return 503 if key in refused else None

    storage.server.refuse = refuse_every_other_attempt
    await call(console, "PUT", "a/b", content=b"b")
    assert await listed(console, "a") == {"b": 1}
    assert (await call(console, "GET", "a/b")).content == b"b"
    await call(console, "DELETE", "a")
    run = await train(md, "throttled")
    assert fetch(run.model) == b"weights"
    assert (await backups.backup(md, tmp_path / "backup")).problems == []
    assert (await md.delete(run.id, cascade=True)).errors == []
    assert storage.files() == {}


@every_service
async def test_the_console_answers_an_outage_with_503(storage, console):
    traces, identity = TraceClient(console), trace_id(1)
    await call(console, "PUT", "a/b", content=b"kept")
    (await traces.export(span(identity))).raise_for_status()
    before = storage.files()
    storage.server.refuse = lambda _request: 503
    responses = [
        await console.get(PROXY, params={"path": "a"}),
        *[await console.request(method, f"{PROXY}/a/b", content=b"new") for method in ("GET", "PUT", "DELETE")],
        await traces.export(span(identity, 2)),
        await console.get(f"{V3}traces/get", params={"trace_id": identity, "allow_partial": True}),
    ]
    # Only the last step of each call fails.
    storage.server.refuse = lambda request: 503 if request.method != "HEAD" and is_transfer(request) else None
    responses += [await console.request(method, f"{PROXY}/a/b", content=b"new") for method in ("GET", "PUT", "DELETE")]
    assert [response.status_code for response in responses] == [503] * 9
    assert storage.files() == before


def is_transfer(request):
    return request.method != "GET" or "Range" in request.headers or "x-ms-range" in request.headers


@every_service
@pytest.mark.parametrize("failing", ["all", "stat"])
async def test_an_outage_is_never_taken_for_missing_files(storage, md, tmp_path, failing):
    kept, deleted = await train(md, "kept"), await train(md, "deleted")
    await md.delete(deleted.id, cascade=True, remove_files=False)
    before, file = storage.files(), kept.file.uri

    def is_stat(request):
        return request.method == "HEAD" or (request.path.startswith("/storage/") and "/o/" in request.path)

    storage.server.refuse = lambda request: 503 if failing == "all" or is_stat(request) else None
    with pytest.raises(Unavailable):
        describe(file)
    with pytest.raises(Unavailable):
        upload(make(tmp_path, {"new": b"new"}) / "new", storage.url)
    with pytest.raises(Unavailable):
        await backups.backup(md, f"{storage.url}/backup")
    if failing == "all":
        with pytest.raises(Unavailable):
            fetch(kept.model)
        assert (await md.gc(grace_s=0)).errors
        assert storage.files() == before
    else:
        with suppress(Unavailable):  # some drivers need only a listing
            assert list(StoredDirectory(f"{storage.url}/", file.removeprefix(f"{storage.url}/"), None).files()) == [""]
    storage.server.refuse = lambda _request: None
    assert (await md.gc(grace_s=0)).errors == []
    assert sorted(storage.files().values()) == [4, 7]


@every_service
def test_a_refusal_names_its_cause_and_is_not_retried(storage, tmp_path):
    path, requests = make(tmp_path, {"a": b"a"}) / "a", []
    if not storage.url.startswith("s3:"):  # SeaweedFS creates a bucket with its first object
        with pytest.raises(WriteFailed, match="typo does not exist"):
            upload(path, storage.url.replace(BUCKET, "typo"))
    storage.server.refuse = lambda request: requests.append(request) or 403
    with pytest.raises(AccessDenied):
        upload(path, storage.url)
    assert len(requests) < 6


@every_service
async def test_a_console_is_ready_only_if_its_bucket_exists(storage, console, caplog, monkeypatch):
    monkeypatch.setattr("synod.console.monitoring.readiness.CHECK_TIMEOUT_S", 60)
    assert (await console.get("/ready")).text == "OK"
    async with console_client("memory:", storage.url.replace(BUCKET, "mistyped", 1)) as mistyped:
        assert (await mistyped.get("/ready")).text == "the artifact root is unreachable"
    assert "the bucket 'mistyped'" in caplog.text


@every_storage
async def test_a_version_adds_to_the_files_of_the_last_one_and_outlives_it(storage, md, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_FOLDER", storage.url)
    files = {f"{name}.bin": name.encode() for name in NAMES}
    first = await md.draft("dataset", "d", data=make(tmp_path / "old", files), publish="revision")
    sent, store_file = [], version_files.store_file
    monkeypatch.setattr(
        version_files, "store_file", lambda *args, **how: sent.append(args[2].name) or store_file(*args, **how)
    )
    added = make(tmp_path / "new", {"new.bin": b"new"})
    second = await md.draft("dataset", "d", data=added, add=True, publish="revision")
    assert sent == ["new.bin"] or storage.url.startswith(("az:", "gs:"))
    await md.purge(await md.archive(first))
    assert contents(fetch_files(second, tmp_path / "out", None)) == files | contents(added)
    assert len(storage.files()) == len(files) + 1
