"""The pool of HTTP connections."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from synod.filestore.errors import ContentError
from synod.filestore.http_connections import HttpConnections

THREADS = 4


@contextmanager
def gathering_server():
    """Yield the URL of a server that answers `THREADS` requests at a time, each with its client's port."""
    together = threading.Barrier(THREADS, timeout=60)

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            together.wait()
            self.send_response(200)
            self.send_header("Content-Length", "5")
            self.end_headers()
            self.wfile.write(b"%05d" % self.client_address[1])

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


def test_concurrent_requests_share_no_transport_and_later_ones_reuse_their_connections(monkeypatch):
    transports, handle = set(), httpx.HTTPTransport.handle_request

    def recorded(transport, request):
        transports.add(transport)
        return handle(transport, request)

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", recorded)
    monkeypatch.setattr("synod.filestore.http_connections.IDLE_S", 600)
    connections = HttpConnections()
    with gathering_server() as url, ThreadPoolExecutor(THREADS) as pool:
        first, second = (
            set(pool.map(lambda _: connections.request("GET", url, {}).body, range(THREADS))) for _ in "12"
        )
    assert (len(transports), len(first), second) == (THREADS, THREADS, first)


def test_an_invalid_header_is_not_quoted():
    with gathering_server() as url, pytest.raises(ContentError, match="nothing was sent") as raised:
        HttpConnections().request("GET", url, {"Authorization": "Bearer secret "})
    assert "secret" not in str(raised.value)
