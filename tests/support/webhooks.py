"""A receiver of webhooks on loopback, and the calls that manage them."""

import base64
import hashlib
import hmac
import json
import threading
import time
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from unittest import mock

from synod.console.mlflow.webhooks.routes import WebhookRoutes
from synod.metadata.mlflow.api.models.events import EVENT_FIELDS
from tests.support.mlflow_routes import API
from tests.support.nodes import eventually

SECRET = "a-secret-of-the-receiver"
PATH = "/a-private-path"
PROMOTED = "model_version_alias.created"

ROUTES = [f"{each.method} {each.path}" for each in WebhookRoutes(mock.Mock()).endpoints()]


class Received(NamedTuple):
    id: str
    body: dict
    is_signed: bool


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        length = int(self.headers["Content-Length"])
        if len(body := self.rfile.read(length)) < length:  # the sender was killed
            return
        request = Received(self.headers["X-MLflow-Delivery-Id"], json.loads(body), self._is_signed(body))
        self.server.requests.append(request)
        status, headers, text = self.server.respond(request)
        with suppress(OSError):
            self.send_response(status)
            for name, value in {"Content-Length": len(text.encode()), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(text.encode())

    def _is_signed(self, body):
        """Check the signature and the age of a request, by the steps in MLflow's documentation."""
        version, _, signature = self.headers.get("X-MLflow-Signature", "").partition(",")
        timestamp = self.headers["X-MLflow-Timestamp"]
        signed = b".".join([self.headers["X-MLflow-Delivery-Id"].encode(), timestamp.encode(), body])
        expected = hmac.new(SECRET.encode(), signed, hashlib.sha256).digest()
        return version == "v1" and base64.b64decode(signature) == expected and 0 <= time.time() - int(timestamp) <= 300

    def log_message(self, *_arguments):
        pass


class Receiver(ThreadingHTTPServer):
    """Replace ``respond`` to choose the status, the headers and the body of each response."""

    def __init__(self, tls):
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.origin = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.url = self.origin + PATH
        self.requests = []
        self.answer(200)

    def answer(self, status, text="thanks", **headers):
        self.respond = lambda _request: (status, headers, text)

    def events(self):
        """Return the names and payloads, without repeated deliveries. All must be signed, and repeats identical."""
        bodies = {}
        for request in list(self.requests):
            assert request.is_signed
            assert bodies.setdefault(request.id, request.body) == request.body
        return [(f"{each['entity']}.{each['action']}", each["data"]) for each in bodies.values()]

    async def until(self, alias):
        """Wait for the event of an alias, and return those before it. Order proves that no other will come."""

        def aliases():
            return [data.get("alias") for _, data in self.events()]

        await eventually(lambda: alias in aliases(), f"the event of {alias}")
        return self.events()[: aliases().index(alias)]


@contextmanager
def receiving(tls=None):
    with Receiver(tls) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


def webhook_settings(directory, *receivers, token=""):
    """Return the settings of a console that may send to the receivers."""
    key_file, token_file = directory / "webhook-key", directory / "webhook-token"
    key_file.write_text("k" * 32)
    token_file.write_text(token)
    hosts = tuple(each.origin for each in receivers)
    return {"webhook_hosts": hosts, "webhook_key_file": str(key_file), "webhook_token_file": str(token_file)}


def webhook_options(directory, receiver):
    """Like `webhook_settings`, for the command."""
    return "--webhook-host", receiver.origin, "--webhook-key-file", webhook_settings(directory)["webhook_key_file"]


def definition(receiver, *events):
    """Return the body of a request that creates a webhook, by default for all events."""
    pairs = [dict(zip(("entity", "action"), each.upper().split("."), strict=True)) for each in events or EVENT_FIELDS]
    return {"name": "deploy", "url": receiver.url, "events": pairs, "secret": SECRET}


async def create_webhook(client, receiver, *events, **fields):
    """Create a webhook, and return its path."""
    response = await client.post(f"{API}webhooks", json=definition(receiver, *events) | fields)
    assert response.is_success, response.text
    return f"{API}webhooks/{response.json()['webhook']['webhook_id']}"


async def call_route(client, route, path, receiver):
    """Send a sample request for one of `ROUTES`, to the webhook at a path."""
    method, template = route.split()
    url = (API + template).replace(API + "webhooks/{webhook_id}", path)
    return await client.request(method, url, json=None if method == "GET" else definition(receiver))
