"""Fixtures: a local web server that records what it sends, a metadata store, and an isolated cache."""

import http.server
import json
import re
import tempfile
import threading
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

from replica.client import connect
from synod.datasets.content import Data
from synod.datasets.content.manifest import MANIFEST
from synod.datasets.content.publishing.publisher import write
from synod.metadata import Artifact, Metadata
from tests.support.shortcuts import shortcuts

__all__ = ["shortcuts"]

for needed in ("pyarrow", "pandas", "fsspec", "aiohttp"):
    pytest.importorskip(needed, reason="the extra `data` is not installed")


class FileServer(http.server.ThreadingHTTPServer):
    """Serves a directory over HTTP, with range requests and injected failures."""

    daemon_threads = True

    def __init__(self, root):
        super().__init__(("127.0.0.1", 0), Handler)
        self.root = root
        self.ranges = True
        self.sent = []
        self.failures = []
        """Statuses for the next requests; "cut" ends a body halfway."""
        self.requests = []
        self.hold = None
        """If set, a semaphore that each response must acquire before it is sent."""
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def url(self, name):
        return f"http://127.0.0.1:{self.server_port}/{name}"

    def handle_error(self, request, client_address):
        pass  # clients may disconnect early

    @property
    def bytes_sent(self):
        return sum(end - start for start, end in self.sent)


class Handler(http.server.BaseHTTPRequestHandler):
    server: FileServer
    protocol_version = "HTTP/1.1"

    def do_HEAD(self):
        self._respond(body=False)

    def do_GET(self):
        self._respond(body=True)

    def _respond(self, body):
        self.server.requests.append(self.path)
        path = Path(self.server.root, unquote(urlsplit(self.path).path).strip("/"))
        failures = self.server.failures
        failure = failures.pop(0) if failures and (body or failures[0] != "cut") else None
        if isinstance(failure, int) or not path.is_file():
            self.send_error(failure or 404)
            return
        content = path.read_bytes()
        requested = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")) if self.server.ranges else None
        start, end = (int(requested[1]), min(int(requested[2]) + 1, len(content))) if requested else (0, len(content))
        if body and self.server.hold is not None:
            self.server.hold.acquire(timeout=60)
        self.send_response(206 if requested else 200)
        if requested:
            self.send_header("Content-Range", f"bytes {start}-{end - 1}/{len(content)}")
        self.send_header("Content-Length", str(end - start))
        self.end_headers()
        if failure == "cut":
            self.wfile.write(content[start : (start + end) // 2])
            self.close_connection = True
        elif body:
            # Record before sending, so that the record exists once the client has the bytes.
            self.server.sent.append((start, end))
            self.wfile.write(content[start:end])

    def log_message(self, *arguments):
        pass


@pytest.fixture
def web(tmp_path):
    (tmp_path / "web").mkdir()
    with FileServer(tmp_path / "web") as server:
        yield server
        server.shutdown()


@pytest.fixture(autouse=True)
def isolated_directories(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "data"))


@pytest.fixture
def md():
    with connect("memory:") as store:
        yield Metadata(store)


@pytest.fixture
def open_draft(request):
    """Opens files as a draft. The rules of reading need no store, so only a test with `md` has one."""

    def describe_and_open(name, path, options):
        if "md" in request.fixturenames:
            md = request.getfixturevalue("md")
            return md.open(md.draft("dataset", name, data=path, options=options))
        uri, digest, manifest = write(path, name, options=options)
        custom = json.loads(json.dumps({MANIFEST: manifest.as_property()}))
        return Data(Artifact(id=1, type="synod.dataset", name=name, uri=uri, digest=digest, custom=custom))

    return describe_and_open


@pytest.fixture
def table(open_draft, tmp_path):
    """Publishes a file with read options, and opens it."""

    def publish_and_open(name, content, **options):
        path = tmp_path / name
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return open_draft("t", path, options)

    return publish_and_open


@pytest.fixture
def directory(open_draft, tmp_path):
    """Publishes a directory with read options, and opens it. A dict of columns becomes Parquet."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    def publish_and_open(files, **options):
        root = Path(tempfile.mkdtemp(dir=tmp_path))
        for name, content in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            if isinstance(content, dict):
                pq.write_table(pa.table(content), root / name)
            else:
                (root / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return open_draft("d", root, options)

    return publish_and_open
