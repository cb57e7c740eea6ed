"""The artifact proxy: what it stores and serves, and that no path or link leaves the artifact root."""

import asyncio
import random
import tracemalloc
import uuid
from types import SimpleNamespace
from urllib.parse import quote

import httpx
import pytest

from replica.client import connect_async
from synod.console import Settings, create_app
from synod.console.artifacts.root import ArtifactRoot, check_path
from synod.console.mlflow.file_names import decode_name, listed_names
from synod.datasets.content import UnsafeName, download
from synod.metadata import AsyncMetadata
from synod.metadata.model import now_ms
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.uploads.files import record_upload
from tests.support.nodes import eventually
from tests.support.sweeps import sweep

pytestmark = pytest.mark.heavy

PROXY = "/api/2.0/mlflow-artifacts/artifacts"
API = "/api/2.0/mlflow"


@pytest.fixture
async def proxy(request, tmp_path):
    root = tmp_path / "root"
    root.mkdir()
    (tmp_path / "secret").write_text("secret")
    location = f"memory://{uuid.uuid4().hex}" if getattr(request, "param", "") == "remote" else str(root)
    store = connect_async("memory:")
    app = create_app(Settings(endpoints="memory:", artifacts=location), connect=lambda *_args, **_options: store)
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1:8400") as client,
    ):
        yield SimpleNamespace(http=client, root=root, location=location, md=AsyncMetadata(store))


either_storage = pytest.mark.parametrize("proxy", ["local", "remote"], indirect=True)


async def listed(proxy, path):
    response = await proxy.http.get(PROXY, params={"path": path})
    assert response.status_code == 200, response.text
    return {file["path"]: file.get("file_size") for file in response.json().get("files", [])}


async def new_run(proxy):
    """Return the id and the artifact directory of a run that was created through the API."""
    info = (await proxy.http.post(f"{API}/runs/create", json={"experiment_id": "0"})).json()["run"]["info"]
    return info["run_id"], info["artifact_uri"].removeprefix("mlflow-artifacts:/")


@pytest.mark.parametrize(
    "path", ["..%2Fsecret", "%2e%2e/secret", "a/%252e%252e/%252e%252e/secret", "..%5Csecret", "%2Fsecret", "a%00b"]
)
async def test_no_encoding_of_a_path_leaves_the_root(proxy, path):
    for method in ("GET", "PUT", "DELETE"):
        response = await proxy.http.request(method, f"{PROXY}/{path}", content=b"changed")
        assert response.json()["error_code"] == "INVALID_PARAMETER_VALUE"
    assert (await proxy.http.get(f"{PROXY}?path={path}")).status_code == 400
    assert (proxy.root.parent / "secret").read_text() == "secret"
    assert not list(proxy.root.iterdir())


@either_storage
async def test_a_presigned_upload_whose_digest_was_never_read_is_downloaded_natively(proxy, tmp_path):
    run_id, directory = await new_run(proxy)
    await proxy.http.put(f"{PROXY}/{directory}/model.bin", content=b"weights")
    run = await proxy.md.by_external_id(run_id)
    await record_upload(proxy.md, run.id, "model.bin", (await proxy.md.files(run))["model.bin"].uri, "")
    file = (await proxy.md.files(run))["model.bin"]
    assert not file.digest
    assert fetch_files(file, tmp_path / "native", None).read_bytes() == b"weights"


def test_every_accepted_path_stays_inside_the_root(tmp_path):
    rng, accepted = random.Random(1), 0
    pieces = ["..", ".", "/", "\\", "%2e", "%2f", "%25", "%", "a", "~", "\0", "file:", "::", "\n", "é"]
    root = ArtifactRoot(str(tmp_path))
    for _ in range(sweep(3000)):
        path = "".join(rng.choices(pieces, k=rng.randint(1, 6)))
        try:
            checked = check_path(path)
        except UnsafeName:
            continue
        accepted += 1
        assert (tmp_path / checked).resolve().is_relative_to(tmp_path)
        assert not checked or root.path_of(root.uri_of(checked)) == checked
    assert accepted > sweep(1000)


async def test_no_symbolic_link_leaves_the_root(proxy):
    (proxy.root / "file").symlink_to(proxy.root.parent / "secret")
    (proxy.root / "directory").symlink_to(proxy.root.parent)
    for path in ("file", "directory/secret", "directory/new/file"):
        assert (await proxy.http.get(f"{PROXY}/{path}")).status_code == 400
        assert (await proxy.http.put(f"{PROXY}/{path}", content=b"changed")).status_code == 400
    assert (await proxy.http.delete(f"{PROXY}/directory/secret")).status_code == 400
    assert (await proxy.http.get(f"{PROXY}?path=directory")).status_code == 400
    assert await listed(proxy, "") == {}
    await proxy.http.delete(f"{PROXY}/directory")
    assert sorted(each.name for each in proxy.root.parent.iterdir()) == ["root", "secret"]
    assert (proxy.root.parent / "secret").read_text() == "secret"


@pytest.mark.parametrize("step", [1, -1])
def test_no_symbolic_link_leads_into_or_out_of_a_stores_directory(tmp_path, step):
    link, target = (f"stores/{'a' * 16}-{'b' * 16}/run", "1/run")[::step]
    (tmp_path / target).mkdir(parents=True)
    (tmp_path / target / "file").write_text("secret")
    (tmp_path / link).parent.mkdir(parents=True)
    (tmp_path / link).symlink_to(tmp_path / target)
    root = ArtifactRoot(str(tmp_path))
    for call in (root.open, root.create, root.delete):
        with pytest.raises(UnsafeName, match="another store"):
            call(f"{link}/file")
    assert root.stat(f"{target}/file").size == 6


@pytest.mark.parametrize(
    ("name", "media_type"),
    [
        ("page.html", "text/html"),
        ("image.svg", "image/svg+xml"),
        *((name, "text/plain") for name in ("a.js", "a.mjs", "a.js.gz", "a.css", "MLmodel")),
    ],
)
async def test_a_browser_runs_no_uploaded_file(proxy, name, media_type):
    await proxy.http.put(f"{PROXY}/{name}", content=b"<script>alert(1)</script>")
    headers = (await proxy.http.get(f"{PROXY}/{name}")).headers
    assert headers["content-security-policy"].startswith("sandbox;")
    assert headers["content-disposition"].split("; ") == ["attachment", f"filename={name}"]
    assert headers["content-type"].partition(";")[0] == media_type


async def test_an_upload_needs_little_memory_and_an_interrupted_one_changes_nothing(proxy):
    async def body(megabytes, *, broken=False):
        for _ in range(megabytes * 16):
            yield bytes(65536)
        if broken:
            raise ConnectionResetError

    await proxy.http.put(f"{PROXY}/warm-up", content=b"")
    tracemalloc.start()
    try:
        await proxy.http.put(f"{PROXY}/large", content=body(32))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 8 << 20
    assert (await proxy.http.put(f"{PROXY}/large", content=body(2, broken=True))).status_code != 200
    assert {each.name: each.stat().st_size for each in proxy.root.iterdir()} == {"large": 32 << 20, "warm-up": 0}


@either_storage
async def test_an_upload_is_a_native_file_of_its_run(proxy, tmp_path):
    run_id, directory = await new_run(proxy)
    run = await proxy.md.by_external_id(run_id)
    for content in (b"first", b"second"):
        await proxy.http.put(f"{PROXY}/{directory}/plots/loss 1.txt", content=content)
    (name, file), *others = (await proxy.md.files(run)).items()
    assert (name, others) == ("plots/loss 1.txt", [])
    fetched = await asyncio.to_thread(download, file.uri, file.digest, file.custom, tmp_path / "out")
    assert fetched.read_bytes() == b"second"
    listing = await proxy.http.get(f"{API}/artifacts/list", params={"run_id": run_id, "path": "plots"})
    assert listing.json()["files"] == [{"path": "plots/loss 1.txt", "is_dir": False, "file_size": 6}]
    await proxy.http.delete(f"{PROXY}/{directory}/plots")
    assert await proxy.md.files(run) == {}


@either_storage
async def test_native_files_appear_in_the_artifact_directory_of_their_run(proxy, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", proxy.location)
    (tmp_path / "checkpoint/layers").mkdir(parents=True)
    (tmp_path / "checkpoint/layers/0.bin").write_bytes(b"weights")
    await proxy.md.define_type("Train", kind="execution")
    async with proxy.md.execution("Train") as run:
        await run.log_artifact(b"notes", "text/notes.txt")
        await run.log_artifact(tmp_path / "checkpoint")
    run_id = (await proxy.md.get(run.id)).mlflow_id
    directory = f"0/{run_id}/artifacts"
    await proxy.http.put(f"{PROXY}/{directory}/text/more.txt", content=b"more")
    assert await listed(proxy, directory) == {"checkpoint": None, "text": None}
    assert await listed(proxy, f"{directory}/text") == {"more.txt": 4, "notes.txt": 5}
    assert await listed(proxy, f"{directory}/checkpoint/layers") == {"0.bin": 7}
    assert (await proxy.http.get(f"{PROXY}/{directory}/checkpoint/layers/0.bin")).content == b"weights"
    response = await proxy.http.get("/get-artifact", params={"run_id": run_id, "path": "text/notes.txt"})
    assert response.content == b"notes"


async def test_an_artifact_whose_uri_is_outside_the_root_is_not_served(proxy):
    run_id, directory = await new_run(proxy)
    await proxy.http.put(f"{PROXY}/{directory}/file", content=b"")
    file = (await proxy.md.files(await proxy.md.by_external_id(run_id)))["file"]
    (proxy.root / directory / "file").unlink()
    secret = proxy.root.parent / "secret"
    for uri in (str(secret), secret.as_uri(), f"{proxy.root.as_uri()}/%2e%2e/secret", "mlflow-artifacts:/../secret"):
        await proxy.md.update(file, uri=uri)
        assert await listed(proxy, directory) == {}
        assert (await proxy.http.get(f"{PROXY}/{directory}/file")).status_code == 404
    created = {"name": "elsewhere", "artifact_location": str(proxy.root.parent)}
    experiment = (await proxy.http.post(f"{API}/experiments/create", json=created)).json()
    run_id = (await proxy.http.post(f"{API}/runs/create", json=experiment)).json()["run"]["info"]["run_id"]
    assert "outside" in (await proxy.http.get(f"{API}/artifacts/list", params={"run_id": run_id})).json()["message"]


@either_storage
async def test_a_file_is_found_by_the_name_that_the_client_decodes(proxy):
    _, directory = await new_run(proxy)
    requested = {
        "a%step%25%ab.png": "a%step%\ufffd.png",
        "b%00": "b%00",
        "c%0a1": "c1",
        "d%23": "d+23",
        "e%2f1": "e+2f1",
    }
    requested |= {"x%41/y/z%42": "xA/y/zB", "f g": "f g", "f%20g": "f+20g"}
    for name in requested:
        assert (await proxy.http.put(f"{PROXY}/{directory}/{quote(name)}", content=name)).is_success
    for name, alias in requested.items():
        for each in (name, alias):
            assert (await proxy.http.get(f"{PROXY}/{directory}/{quote(each)}")).text == name
    assert list(await listed(proxy, f"{directory}/xA/y")) == ["z%42"]


def test_listed_names_decode_to_distinct_valid_names():
    rng, pieces = random.Random(1), ["%", "25", "23", "2f", "0a", "41", "A", "+", "#", "?", ":", ";", " ", "[", "%2f"]
    names = sorted({"".join(rng.choices(pieces, k=rng.randint(1, 6))) for _ in range(5000)})
    decoded = set(map(decode_name, listed_names(names).values()))
    assert len(decoded) == len(names)
    assert all(name and "#" not in name and "/" not in name for name in decoded)


async def test_a_multipart_upload_without_s3_is_refused_in_the_words_that_mlflow_2_expects(proxy):
    response = await proxy.http.post("/api/2.0/mlflow-artifacts/mpu/create/a", json={"path": "b"})
    assert response.json()["message"].startswith(
        "Multipart upload is not supported for the current artifact repository"
    )


async def test_a_file_that_is_uploaded_again_is_the_last_checkpoint(proxy):
    run_id, directory = await new_run(proxy)
    for name in ("epoch-3", "epoch-1", "epoch-3"):
        uploaded_ms = now_ms()
        await eventually(lambda uploaded_ms=uploaded_ms: now_ms() > uploaded_ms, "the next millisecond")
        await proxy.http.put(f"{PROXY}/{directory}/{name}", content=name.encode())
    await proxy.md.prune(run_id, 1, pattern="epoch-*")
    assert list(await proxy.md.files(run_id)) == ["epoch-3"]
