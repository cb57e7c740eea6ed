"""Clients that have only endpoints and a token, and reach the store's artifact root through its consoles."""

import asyncio
import hashlib
import http.server
import itertools
import json
import multiprocessing
import os
import pickle
import random
import shutil
import threading
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from copy import deepcopy
from multiprocessing.reduction import ForkingPickler
from urllib.parse import urlsplit

import httpx
import pytest
from anyio.from_thread import start_blocking_portal
from click.testing import CliRunner

import synod
from replica.client.errors import InvalidArgument
from replica.node.clients.access import hash_token
from synod.cli import main
from synod.datasets.content import Unavailable
from synod.datasets.content.storage import console_client
from synod.filestore import console_upload
from synod.filestore.errors import AccessDenied, ContentError
from synod.filestore.http_connections import HttpConnections, RequestFailed
from synod.metadata import NotFound
from synod.metadata.runs.lifecycle.experiments import read_artifact_uri
from synod.metadata.storage import artifact_root
from synod.metadata.tracking.connections import CONNECTIONS
from tests.integration.console.support import served
from tests.support.nodes import free_addresses, shared_nodes
from tests.support.s3 import BUCKET, s3_client, s3_server
from tests.support.traces import export_request, span

pytestmark = pytest.mark.heavy

TOKENS = {
    "admin": 'role = "admin"',
    "writer": 'role = "write"',
    "reader": 'role = "read"',
    "team": 'role = "write"\nprefixes = ["team/"]',
    "team-admin": 'role = "admin"\nprefixes = ["team/"]',
}
PREFIXES = (f"store-{number}/" for number in itertools.count())


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    entries = (f'[[tokens]]\nname = "{name}"\nsha256 = "{hash_token(name)}"\n{role}\n' for name, role in TOKENS.items())
    (directory / "tokens.toml").write_text("".join(entries))
    with shared_nodes(directory, 1, security__tokens=str(directory / "tokens.toml")) as found:
        yield found
        CONNECTIONS.close()


class Site:
    """A store of its own with a root and consoles, and a client on a machine that does not see the root."""

    def __init__(self, endpoints, directory, stack):
        self.endpoints, self.directory, self.prefix = endpoints, directory, next(PREFIXES)
        self.root, self.home = directory / "the root é%41", directory / "home"
        self.requests = []
        self._stack, self._portal = stack, stack.enter_context(start_blocking_portal())

    def console(self, **settings):
        """Start a console, and return its URL and the function that stops it."""
        settings = {"artifacts": str(self.root), "prefix": self.prefix, **settings}
        stack = self._stack.enter_context(ExitStack())
        url = stack.enter_context(self._portal.wrap_async_context_manager(served(self.endpoints, **settings)))
        return url, stack.close

    def cli(self, *arguments, token="writer", status=0):
        words = ["md", *map(str, arguments), "--prefix", self.prefix][: -2 if arguments[0] == "sync" else None]
        result = CliRunner().invoke(main, words, env={"SYNOD_TOKEN": token}, catch_exceptions=False)
        assert (result.exit_code == 0) == (status == 0), result.output
        return result.output

    def record(self, *urls):
        self.cli("root", self.root, *(f"--console={url}" for url in urls), token="admin")

    def metadata(self, **options):
        return synod.Metadata(self._stack.enter_context(synod.connect(timeout_s=60, **options)), prefix=self.prefix)

    def run(self, **options):
        return synod.start_run("run", prefix=self.prefix, **options)

    def download(self, *arguments, **options):
        shutil.rmtree(self.directory / "cache", ignore_errors=True)
        return synod.download(*arguments, prefix=self.prefix, **options)

    def write(self, name, content):
        (path := self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        return path

    def stored(self):
        return sorted(path.name for path in self.root.glob("stores/**/*") if path.is_file())

    def count(self, method, route):
        return sum(sent == method and urlsplit(url).path.endswith(route) for sent, url, _ in self.requests)


@pytest.fixture
def site(endpoints, tmp_path, monkeypatch):
    variables = {"ENDPOINTS": endpoints, "TOKEN": "writer", "HOME": tmp_path / "home", "DATA_CACHE": tmp_path / "cache"}
    for name, value in variables.items():
        monkeypatch.setenv(f"SYNOD_{name}", str(value))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home" / "data"))
    monkeypatch.delenv("SYNOD_DATA_FOLDER", raising=False)
    monkeypatch.setattr(console_client, "BACKOFF_INITIAL_S", 0.001)
    with ExitStack() as stack:
        made, request = Site(endpoints, tmp_path, stack), HttpConnections.request
        made.has_directory = artifact_root._has_directory
        monkeypatch.setattr(artifact_root, "_has_directory", lambda _route: False)

        def recorded(self, method, url, headers, *more):
            made.requests.append((method, url, headers))
            return request(self, method, url, headers, *more)

        monkeypatch.setattr(HttpConnections, "request", recorded)
        yield made


def contents(directory):
    return {
        path.relative_to(directory).as_posix(): path.read_bytes() for path in directory.rglob("*") if path.is_file()
    }


@contextmanager
def other_server(status, headers=()):
    """Yield the URL of a web server that is no console, and the headers of the requests that it receives."""
    received = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self):
            received.append(self.headers)
            self.send_response(status)
            for header in (*headers, ("Content-Length", "2")):
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(b"{}")

        do_GET = do_PUT = respond  # noqa: N815

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", received
        finally:
            server.shutdown()


def test_models_and_files_go_to_the_root_and_come_back(site, caplog):
    url, _ = site.console()
    assert f"root     {site.root.as_uri()}/\nconsole  {url}\n" == site.cli("root", "--console", url, token="admin")
    files = {"weights.bin": random.Random(0).randbytes(5 << 20), "a b/ü?#%20+&.txt": b"odd", ".hidden": b""}
    for name, content in files.items():
        site.write(f"model/{name}", content)
    with site.run() as run:
        version = run.log_model(site.directory / "model", name="net")
        run.log_artifact(b"note", "notes/100%.txt")
        run.log_artifact(b"later", "later.txt", background=True)
    assert version.uri.startswith(f"{site.root.as_uri()}/stores/")
    assert site.count("PUT", "content") == len(site.stored()) == 5
    assert not (site.home / "artifacts").exists()
    assert contents(site.download("net")) == files
    assert site.download(run, "notes/100%.txt").read_bytes() == b"note"
    site.cli("download", run.id, "later.txt", "--to", site.directory / "out", token="reader")
    assert contents(site.directory / "out") == {"later.txt": b"later"}
    assert site.count("GET", "content") >= 4
    assert not [record for record in caplog.records if record.name.startswith("synod")]


def test_a_large_manifest_travels_too(site, monkeypatch):
    monkeypatch.setattr("synod.metadata.tracking.artifacts.files.MANIFEST_BYTES_MAX", 10)
    site.record(site.console()[0])
    with site.run() as run:
        run.log_model(site.write("model/a", b"a").parent, name="directory")
        run.log_model(site.write("b", b"b"), name="file")
    assert sum(name.startswith(".synod-manifest") for name in site.stored()) == 2
    assert contents(site.download("directory")) == {"a": b"a"}
    assert site.download("file").read_bytes() == b"b"


def test_published_data_goes_to_the_root_unless_it_stays_in_place(site):
    site.record(site.console()[0])
    md = site.metadata()
    frame = md.draft("dataset", "frame", data={"x": [1, 2, 3]})
    copied = md.draft("dataset", "copied", data=site.write("table/a.csv", b"x\n4\n").parent, copy=True)
    in_place = site.write(f"{site.root.name}/mine.csv", b"x\n5\n")  # the laptop has a directory of the same name
    kept = md.draft("dataset", "kept", data=in_place, copy=False)
    assert site.count("PUT", "content") == len(site.stored()) == 2
    assert kept.uri == in_place.as_uri()
    assert md.open(kept).to_arrow()["x"].to_pylist() == [5]
    assert site.count("GET", "content") == 0
    assert md.open(frame).to_arrow()["x"].to_pylist() == [1, 2, 3]
    assert pickle.loads(pickle.dumps(md.open(copied))).to_arrow()["x"].to_pylist() == [4]
    assert site.count("GET", "content") == 2


def test_pickled_data_hold_the_credential_only_for_a_child_process(site, monkeypatch):
    site.record(site.console()[0])
    md = site.metadata()
    data = md.open(md.draft("dataset", "frame", data={"x": [1]}))
    saved, sent = pickle.dumps(data), bytes(ForkingPickler.dumps(data))
    assert b"writer" not in saved

    def read(copy):
        for block in site.directory.glob("cache/blocks/*/*"):
            block.unlink()
        return copy.to_arrow()["x"].to_pylist()

    monkeypatch.delenv("SYNOD_TOKEN")
    with pytest.raises(AccessDenied, match="needs a token or a password"):
        read(pickle.loads(saved))
    assert read(pickle.loads(sent)) == read(deepcopy(data)) == [1]
    monkeypatch.setenv("SYNOD_TOKEN", "reader")
    assert read(pickle.loads(saved)) == [1]
    assert site.count("GET", "content") == 4


def test_every_explicit_location_wins(site, monkeypatch):
    site.record(site.console()[0])
    md, top = site.metadata(), site.directory
    with site.run() as run:
        run.log_model(site.write("net", b"in the root"), name="shared")
    site.requests.clear()
    with site.run(artifacts=top / "argument") as run:
        assert run.log_artifact(b"1", "a").uri.startswith((top / "argument").as_uri())
    assert md.draft("dataset", "a", data={"x": [1]}, uri=f"{top}/uri/").uri.startswith((top / "uri").as_uri())
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(top / "data"))
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(top / "variable"))
    assert md.draft("dataset", "b", data={"x": [1]}).uri.startswith((top / "data").as_uri())
    with site.run() as run:
        assert run.log_artifact(b"2", "b").uri.startswith((top / "variable").as_uri())
    assert site.download(run, "b").read_bytes() == b"2"
    assert not site.requests
    assert site.download("shared").read_bytes() == b"in the root"
    assert site.requests


def test_a_client_that_proves_it_sees_the_root_uses_it_directly(site, monkeypatch):
    monkeypatch.setattr(artifact_root, "_has_directory", site.has_directory)
    url, stop = site.console()
    site.record(url)
    with site.run() as run:
        run.log_model(site.write("net", b"direct"), name="net")
    assert site.download("net").read_bytes() == b"direct"
    assert site.stored() == ["net"]
    assert {urlsplit(url).path for _, url, _ in site.requests} == {"/api/synod/files/root"}
    stop()
    assert site.download("net").read_bytes() == b"direct"


def test_a_copy_of_the_root_proves_nothing(site, monkeypatch):
    site.record(site.console()[0])
    shutil.copytree(site.root, copy := site.directory / "copy")
    os.utime(site.root / artifact_root.PROBE_FILE, (0, 0))  # the copy was made a while ago
    monkeypatch.setattr(artifact_root, "_has_directory", site.has_directory)
    monkeypatch.setattr(artifact_root, "native_path", lambda _path: str(copy))
    with site.run() as run:
        run.log_artifact(b"1", "a")
    assert site.count("PUT", "content") == 1


def test_a_root_without_a_console_is_used_only_where_it_is(site, monkeypatch, caplog):
    monkeypatch.setattr(artifact_root, "_has_directory", site.has_directory)
    assert "there is no directory" in site.cli("root", site.root, token="admin", status=1)
    site.root.mkdir()
    site.record()
    with site.run() as run:
        run.log_artifact(b"1", "here")
    site.root.rename(site.directory / "unmounted")
    site.root.mkdir()
    with site.run() as run:
        assert run.log_artifact(b"2", "elsewhere") is None
    assert "does not see the artifact root" in caplog.text
    assert not site.stored()


def test_files_wait_in_the_spool_while_the_console_is_down(site, caplog):
    url, stop = site.console()
    site.record(url)
    with site.run() as run:
        run.log_model(site.write("net", b"first"), name="net")
        stop()
        assert run.log_model(site.write("net", b"second"), name="net") is None
    assert "synod md sync" in caplog.text
    with pytest.raises(Unavailable, match=f"no console serves .*{url}"):
        site.download("net")
    with site.run(offline=True) as offline:
        offline.log_model(site.write("net", b"offline"), name="other")
    site.record(url, site.console()[0])
    site.cli("sync")
    assert [site.download(name).read_bytes() for name in ("net@1", "net@2", "other")] == [
        b"first",
        b"second",
        b"offline",
    ]
    assert not (site.home / "artifacts").exists()


def test_a_file_waits_while_the_store_has_not_said_where_it_belongs(site, monkeypatch):
    site.record(site.console()[0])

    async def no_answer(*_):
        raise synod.Unavailable("no replica answers")

    read_root = artifact_root.read_root
    monkeypatch.setattr(artifact_root, "read_root", no_answer)  # a run first asks when it starts, for its link
    with site.run() as run:
        assert run.log_artifact(b"1", "a") is None
        monkeypatch.setattr(artifact_root, "read_root", read_root)
        run.flush()
        assert site.stored() == ["a"]
    assert not (site.home / "artifacts").exists()


def test_a_client_passes_over_whatever_is_not_the_stores_console(site, monkeypatch):
    good, _ = site.console()
    wrong = [site.console(artifacts=str(site.directory / "other"))[0], site.console(prefix="other/")[0]]
    assert "it serves the root" in site.cli("root", site.root, "--console", wrong[0], token="admin", status=1)
    assert "it serves the prefix" in site.cli("root", "--console", wrong[1], token="admin", status=1)
    site.record(good)
    with (
        other_server(200) as (elsewhere, redirected),
        other_server(307, [("Location", elsewhere)]) as (redirecting, _),
        other_server(200) as (sign_in_page, _),
        other_server(404) as (missing, _),
    ):
        others = [f"http://{free_addresses(1)[0]}", *wrong, redirecting, sign_in_page, missing]
        monkeypatch.setenv("SYNOD_CONSOLE", ",".join([*others, good]))
        site.requests.clear()
        with site.run() as run:
            run.log_model(site.write("net", b"weights"), name="net")
        assert len(site.requests) == len(others) + 2  # it stays with the one that has answered
        assert site.download("net").read_bytes() == b"weights"
        assert not redirected
    assert not (site.directory / "other" / "stores").exists()


def test_a_token_is_not_sent_in_clear_to_another_host(site, monkeypatch):
    site.record(site.console()[0])
    with site.run() as run:
        run.log_model(site.write("net", b"weights"), name="net")
    monkeypatch.setattr(HttpConnections, "request", lambda *_: pytest.fail("a request was sent"))
    monkeypatch.setenv("SYNOD_CONSOLE", "http://console.invalid:8400")
    with pytest.raises(Unavailable, match="not sent to another host in plain text"):
        site.download("net")


def test_only_an_administrator_of_the_whole_cluster_changes_the_record(site):
    site.prefix = "team/"
    url, _ = site.console(shared_artifacts=True)
    site.record(url)
    for token in ("writer", "team", "team-admin"):
        for arguments in (["--clear"], ["--console", url]):
            assert "may" in (said := site.cli("root", *arguments, token=token, status=1)) or "admin" in said
    with synod.connect(token="admin") as store, pytest.raises(InvalidArgument, match="belongs to the system"):
        store.put(b"\0synod/artifact-roots", b"")
    assert json.loads(site.cli("root", "--json", token="team")) == {"root": f"{site.root.as_uri()}/", "consoles": [url]}
    for bad in ("ftp://host", "http://user:secret@host", "http://host:0", "host:8400", "http://host/?query"):
        assert "the URL of a console is" in site.cli("root", "--console", bad, token="admin", status=1)
    assert "none" in site.cli("root", "--clear", token="admin")


def test_a_store_without_a_record_warns_once_about_the_private_directory(site, caplog):
    with site.run(artifacts=site.directory / "chosen") as run:
        run.log_artifact(b"0", "chosen")
    assert "no artifact root" not in caplog.text
    for _ in range(2):
        with site.run() as run:
            assert run.log_artifact(b"1", "a").uri.startswith((site.home / "artifacts").as_uri())
    site.metadata().draft("dataset", "frame", data={"x": [1]})
    assert caplog.text.count(f"no artifact root, so its files go to {site.home / 'artifacts'}") == 1
    assert caplog.text.count("no artifact root") == 1


def test_files_are_checked_backed_up_pruned_and_collected_through_the_console(site):
    site.record(site.console()[0])
    md = site.metadata()
    with site.run() as run:
        for number in range(3):
            run.log_artifact(b"%d" % number, "checkpoint", keep=1)
    with site.run() as other:
        other.log_artifact(b"other", "other")
    assert site.stored() == ["checkpoint", "other"]
    assert (report := md.check_files()).files == 2
    assert not report.faults
    assert md.backup(site.directory / "backup").copied_files == 2
    assert "with --artifacts" in site.cli("restore", site.directory / "backup", status=1)
    md.delete(run.id, cascade=True)
    assert site.stored() == ["other"]
    md.delete(other.id, cascade=True, remove_files=False)
    assert md.gc(grace_s=0).files.count == 1
    assert site.count("DELETE", "content") == 4
    assert [len(list(store.iterdir())) for store in site.root.glob("stores/*")] == [0]


def test_a_team_downloads_any_part_of_a_run_from_a_shared_root(site, monkeypatch):
    site.prefix = "team/tree/"
    site.record(site.console(shared_artifacts=True)[0])
    monkeypatch.setenv("SYNOD_TOKEN", "team")
    with site.run() as run:
        run.log_artifact(b"loss", "plots/loss")
        run.log_artifact(site.write("model/w", b"weights").parent, "model")
    assert contents(site.download(run, ".")) == {"plots/loss": b"loss", "model/w": b"weights"}
    assert site.download(run, "model/w").read_bytes() == b"weights"
    with pytest.raises(NotFound):
        site.download(run, "mistyped")


def test_the_file_api_changes_no_file_and_keeps_callers_to_their_rights(site, monkeypatch):
    site.prefix = "team/"
    url, _ = site.console(shared_artifacts=True)
    site.record(url)
    monkeypatch.setenv("SYNOD_TOKEN", "team")
    with site.run() as run:
        run.log_model(site.write("net", b"weights"), name="kept")
    path = next(site.root.glob("stores/**/net")).relative_to(site.root).as_posix()
    fresh = f"{'/'.join(path.split('/')[:3])}/m-{'0' * 32}/new"
    foreign = f"stores/{'0' * 16}-{fresh.split('-', 1)[1]}"

    def status(method, path, token="team", content=b"", route="content", **params):
        params = {"path": path, "digest": f"sha256:{hashlib.sha256(content).hexdigest()}", **params}
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        return client.request(method, route, params=params, headers=headers, content=content).status_code

    with httpx.Client(base_url=f"{url}/api/synod/files/", trust_env=False, timeout=60) as client:
        assert status("PUT", path, content=b"weights") == 200
        assert status("PUT", path, content=b"changed") == 400
        assert status("PUT", f"{path}.more") == 400
        assert status("PUT", fresh, content=b"sent", digest=f"sha256:{'0' * 64}") == 400
        assert [status("PUT", each) for each in (foreign, "anywhere", f"0/{'0' * 32}/artifacts/a")] == [403] * 3
        assert [status("PUT", fresh, token) for token in ("reader", "", "wrong")] == [403, 401, 401]
        assert [status("DELETE", path, token) for token in ("team", "admin")] == [403, 403]
        for route in ("content", "status", "listing"):
            assert [status("GET", each, route=route) for each in (path, foreign, "../net")] == [200, 403, 400]
            assert status("GET", path, "", route=route) == 401
        assert status("GET", "", "", route="root") == 401
    assert site.stored() == ["net"]
    assert site.download("kept").read_bytes() == b"weights"


async def test_an_asyncio_program_may_upload_while_it_blocks_its_loop_and_from_a_worker(site):
    site.record(site.console()[0])
    store = synod.connect_async(timeout_s=60)
    async with store, synod.AsyncMetadata(store, prefix=site.prefix).execution("synod.run") as run:
        assert run.recorder().store_artifact(b"1", "blocking", None, None)
        assert await run.log_artifact(b"2", "awaited")
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            await asyncio.wrap_future(pool.submit(log_in_worker, run))
    assert site.stored() == ["awaited", "blocking", "worker"]


def log_in_worker(run):
    assert run.recorder().store_artifact(b"3", "worker", None, None)


def test_progress_counts_each_byte_once_when_an_upload_fails_over(site, monkeypatch):
    first, second = site.console()[0], site.console()[0]
    site.record(first, second)
    request, reports = HttpConnections.request, []

    def interrupted(self, method, url, headers, body=None, *more):
        if method == "PUT" and url.startswith(first):
            next(body), next(body), next(body)
            raise RequestFailed
        return request(self, method, url, headers, body, *more)

    monkeypatch.setattr(HttpConnections, "request", interrupted)
    bar = nullcontext(lambda *report: reports.append(report))
    monkeypatch.setattr("synod.metadata.tracking.artifacts.files.progress_bar", lambda _label: bar)
    with site.run() as run:
        assert run.log_artifact(bytes(4 << 20), "large")
    assert reports == [(done << 20, 4 << 20) for done in range(5)]


def test_traces_are_exported_and_imported_through_the_console(site):
    url, _ = site.console()
    site.record(url)
    with httpx.Client(base_url=url, headers={"Authorization": "Bearer writer"}, trust_env=False, timeout=60) as client:
        experiment = client.post("/api/2.0/mlflow/experiments/create", json={"name": "e"}).json()["experiment_id"]
        spans = export_request(span("1" * 32))
        client.post("/v1/traces", json=spans, headers={"x-mlflow-experiment-id": experiment}).raise_for_status()
    site.cli("export", site.directory / "export.jsonl")
    assert site.count("GET", "content") == 1
    site.prefix = next(PREFIXES)
    site.record(site.console()[0])
    site.cli("import", site.directory / "export.jsonl")
    assert site.count("PUT", "content") == 1
    assert site.metadata().check_files().files == 1


@pytest.mark.peers
def test_a_bucket_is_reached_presigned_or_else_through_the_console(site, monkeypatch):
    pytest.importorskip("s3fs")
    import fsspec.config

    monkeypatch.setattr(console_upload, "PART_BYTES", 5 << 20)
    large = site.write("model/large", random.Random(0).randbytes(11 << 20))
    site.write("model/small é", b"small")
    with s3_server(site.directory) as bucket:
        monkeypatch.setitem(fsspec.config.conf, "s3", {"endpoint_url": bucket})
        site.root = f"s3://{BUCKET}/team"
        site.record(site.console()[0])
        with site.run() as run:
            run.log_model(large.parent, name="net")
        assert contents(site.download("net")) == contents(large.parent)
        presigned = [(method, headers) for method, url, headers in site.requests if url.startswith(bucket)]
        # A busy S3 server may fail a part, which is then sent again.
        parts = {url.partition("partNumber=")[2][:1] for _, url, _ in site.requests if "partNumber=" in url}
        assert parts == {"1", "2", "3"}
        assert [method for method, _ in presigned if method != "PUT"] == ["GET"] * 11
        assert not any("Authorization" in headers for _, headers in presigned)
        assert (site.count("PUT", "content"), site.count("GET", "content")) == (1, 1)

        def private(self, method, url, *more):
            if url.startswith(bucket):
                raise RequestFailed
            return request(self, method, url, *more)

        request = HttpConnections.request
        monkeypatch.setattr(HttpConnections, "request", private)
        with site.run() as other:
            other.log_artifact(large, "large")
        assert site.download(other, "large").read_bytes() == large.read_bytes()
        md = site.metadata()
        assert not md.check_files().faults
        for each in (run, other):
            md.delete(each.id, cascade=True)
        client = s3_client(bucket)
        assert not client.list_multipart_uploads(Bucket=BUCKET).get("Uploads")
        assert not [each for each in client.list_objects_v2(Bucket=BUCKET).get("Contents", ()) if each["Size"]]
        client.close()


def test_files_without_a_record_are_downloaded_although_the_client_has_a_root_of_its_own(site, monkeypatch):
    url, stop = site.console()
    site.record(url)
    with site.run() as run:
        run.log_artifact(b"new", "d/logged")
    md = site.metadata()

    async def directory(store):
        inner = md._inner(store)
        return await read_artifact_uri(inner.backend, await inner.get(run.id), await inner.revision())

    site.write(site.root / md.store.call(directory).removeprefix("mlflow-artifacts:/") / "d/imported", b"old")
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(site.directory / "laptop"))
    assert contents(site.download(run.id, "d")) == {"logged": b"new", "imported": b"old"}
    stop()
    for name in ("d/imported", "d"):
        with pytest.raises(ContentError, match="cannot be listed"):
            site.download(run.id, name)


def test_without_an_artifact_root_the_publisher_of_a_file_chooses_whether_to_copy_it(site):
    md, path = site.metadata(), site.write("t.csv", b"a\n1\n")
    with pytest.raises(InvalidArgument, match=r"no artifact root.*synod md root.*--copy.*--no-copy"):
        md.draft("dataset", "t", data=path)
    assert md.assets() == []
    assert md.draft("dataset", "t", data=path, copy=False).uri == path.as_uri()
    assert md.draft("dataset", "t", data=path, copy=True).uri.startswith(site.home.as_uri())


@pytest.mark.parametrize("in_bucket", [False, pytest.param(True, marks=pytest.mark.peers)])
def test_a_console_copies_the_unchanged_files_of_a_data_set(site, monkeypatch, in_bucket):
    if in_bucket:
        pytest.importorskip("s3fs")
        bucket = site._stack.enter_context(s3_server(site.directory))
        monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": bucket})
        site.root = f"s3://{BUCKET}/team"
    site.record(site.console()[0])
    md, files = site.metadata(), {"a é#.png": b"a", "b.png": b"b"}
    for name, content in files.items():
        site.write(f"old/{name}", content)
    first = md.draft("dataset", "d", data=site.directory / "old", publish="revision")
    site.requests.clear()
    md.draft("dataset", "d", data=site.write("c.png", b"c"), add=True, publish="revision")
    assert [site.count(*each) for each in (("PUT", "copy"), ("PUT", "content"), ("GET", "content"))] == [2, 1, 0]
    md.purge(md.archive(first))
    with pytest.raises(InvalidArgument, match="not a split"):
        md.draft("split", "d", data=site.directory / "old")
    assert site.count("DELETE", "content") == 2 * len(files)
    assert contents(site.download("d")) == files | {"c.png": b"c"}


def test_a_console_copies_only_what_the_caller_may_read_and_add(site):
    url, _ = site.console()
    site.record(url)
    version = site.metadata().draft("dataset", "d", data=site.write("a.png", b"a"))
    source = version.uri[version.uri.index("stores/") :]
    new = f"{source.rpartition('/d-')[0]}/d-{'0' * 32}/a.png"

    def copy(token="writer", **changes):
        params = {"path": new, "source": source, "digest": version.digest} | changes
        headers = {"Authorization": f"Bearer {token}"}
        return httpx.put(f"{url}{console_client.API}copy", params=params, headers=headers, trust_env=False).is_success

    assert not any([copy("reader"), copy("team"), copy(digest=f"sha256:{'0' * 64}"), copy(path=f"{source}.2")])
    assert not any([copy(source="../a.png"), copy(source=".synod-probe"), copy(path="elsewhere/a.png")])
    assert len(site.stored()) == 1
    assert copy()
