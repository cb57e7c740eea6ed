"""A proxy on loopback in front of a test's server, which fails the requests that the test chooses."""

import http.server
import threading
from contextlib import contextmanager

import httpx

LOST = 504
"""The server executes the request, and its answer is lost. Any other status is returned without forwarding."""


@contextmanager
def gateway(server, fault):
    """Yield the proxy's address. ``fault`` takes the method and path, and the body, and returns a status or None."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def forward(self):
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, body = fault(f"{self.command} {self.path}", sent), b"from the gateway"
            if status in {None, LOST}:
                answer = client.request(self.command, self.path, content=sent)
                status, body = (status, body) if status else (answer.status_code, answer.content)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = do_PATCH = do_PUT = do_DELETE = forward  # noqa: N815

        def log_message(self, *_):
            pass

    with (
        httpx.Client(
            base_url=server, headers={"Content-Type": "application/json"}, timeout=120, trust_env=False
        ) as client,
        http.server.HTTPServer(("127.0.0.1", 0), Handler) as proxy,
    ):
        threading.Thread(target=proxy.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{proxy.server_port}"
        finally:
            proxy.shutdown()
