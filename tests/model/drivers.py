"""Thin clients of the four entry points. Each adds the names of its calls to a set, as the guard spells them."""

import asyncio
import contextlib
import json
import re
from unittest import mock

import httpx
from click.testing import CliRunner

import synod
from replica.system.platforms import home
from synod.cli.md import group
from synod.console import create_app
from synod.metadata.index import engine
from tests.support.index_faults import IndexFiles

MLFLOW = "/api/2.0/mlflow/"
ARTIFACTS = "/api/2.0/mlflow-artifacts/artifacts/"


class Rejected(Exception):
    """The CLI or the console has answered with an error that blames the request."""


REJECTIONS = (Rejected, synod.MetadataError, synod.InvalidArgument)


class Recording:
    """A proxy of a native object."""

    def __init__(self, target, name, calls):
        self.target, self._name, self._calls = target, name, calls

    def __getattr__(self, attribute):
        self._calls.add(f"{self._name}.{attribute}")
        return getattr(self.target, attribute)


class CommandLine:
    """Runs ``synod md`` commands in this process, and returns their JSON."""

    def __init__(self, endpoints, prefix, timeout_s, calls):
        self._options = ["--json", "--endpoints", endpoints, "--timeout", str(timeout_s)]
        self._prefix, self._calls = prefix, calls

    def __call__(self, command, *arguments, lines=False):
        self._calls.add(f"md {command}")
        prefix = [] if command == "sync" else ["--prefix", self._prefix]
        words = [command, *map(str, arguments), *self._options, *prefix]
        result = CliRunner().invoke(group.md, words, catch_exceptions=False)
        assert "Usage:" not in result.stderr, result.stderr
        if result.exit_code:
            raise Rejected(f"md {command} exits with {result.exit_code}: {result.output}")
        return list(map(json.loads, result.stdout.splitlines())) if lines else json.loads(result.stdout)


class Console:
    """A console in this process, with a browser's and an MLflow client's requests."""

    def __init__(self, cluster, settings, calls):
        self._calls, self._stack = calls, contextlib.AsyncExitStack()
        self._run = lambda work: cluster.store.call(lambda _: work)
        self._create_app = lambda: create_app(settings, connect=cluster.connect)
        self._index_files = IndexFiles(home())
        self._behind_revisions = engine.BEHIND_REVISIONS
        self._start()

    def _start(self):
        self._form_key = None
        self._http = self._run(self._open(self._create_app()))

    def restart(self, fault):
        """Restart after a fault of the index. One that lags then counts as far behind after a few revisions."""
        with self._index_files.fault(fault):
            self.close()
        self._behind_revisions = 2 if fault == "lagging" else engine.BEHIND_REVISIONS
        self._start()

    async def _open(self, app):
        await self._stack.enter_async_context(app.router.lifespan_context(app))
        client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost", trust_env=False)
        return await self._stack.enter_async_context(client)

    def close(self):
        self._run(self._stack.aclose())

    def request(self, method, path, **arguments):
        with mock.patch.object(engine, "BEHIND_REVISIONS", self._behind_revisions):
            return _raise_for_status(self._run(self._http.request(method, path, **arguments)))

    def page(self, path, /, **query):
        return self.request("GET", path, params=query)

    def form(self, target, action, **fields):
        """Submit the form for an object's id, or with a list of ids the confirmed form for a selection of runs."""
        if self._form_key is None:
            self._form_key = re.search(r'name="form_key" value="(\w+)"', self.page("/sign-in").text)[1]
        if isinstance(target, list):
            target, fields = "runs", {"runs": target, "confirmed": "1", **fields}
        self._calls.add(f"form runs/{action}" if target == "runs" else f"form {action}")
        self.request("POST", f"/change/{target}/{action}", data={"form_key": self._form_key, **fields})

    def mlflow(self, call, /, **fields):
        """Call a route such as ``POST runs/update``. Fields that the path names go there."""
        self._calls.add(call)
        method, route = call.split()
        path = re.sub(r"\{(\w+)\}", lambda match: fields.pop(match[1]), route)
        return self.request(method, MLFLOW + path, **{"params" if method == "GET" else "json": fields}).json()

    def artifact(self, method, uri, content=None):
        """Call the artifact proxy with an ``mlflow-artifacts:/`` URI."""
        self._calls.add(f"{method} artifacts/{{path}}")
        return self.request(method, ARTIFACTS + uri.removeprefix("mlflow-artifacts:/"), content=content).content

    def upload_at_once(self, uri, contents):
        """Upload to one URI concurrently, as the ranks of a job do."""
        self._calls.add("PUT artifacts/{path}")
        path = ARTIFACTS + uri.removeprefix("mlflow-artifacts:/")

        async def upload_all():
            return await asyncio.gather(*(self._http.put(path, content=content) for content in contents))

        for response in self._run(upload_all()):
            _raise_for_status(response)

    def upload(self, run_id, name, content):
        """Upload a file as MLflow's web UI does."""
        self._calls.add("POST upload-artifact")
        self.request("POST", MLFLOW + "upload-artifact", params={"run_uuid": run_id, "path": name}, content=content)


def _raise_for_status(response):
    if response.status_code >= 400:
        blames_request = response.status_code in {400, 404, 409} or "INVALID_STATE" in response.text
        request = response.request
        problem = f"{request.method} {request.url.path} answers {response.status_code}: {response.text[-1500:]}"
        raise (Rejected if blames_request else AssertionError)(problem)
    return response
