"""A cluster with authentication, a console for all teams, and an administrator's commands."""

import json
import shlex
from contextlib import ExitStack, contextmanager

import httpx
from anyio.from_thread import start_blocking_portal
from click.testing import CliRunner

import synod
from replica.access.teams import team_prefix
from synod.cli import main
from tests.integration.console.support import served
from tests.support.mlflow_routes import API
from tests.support.nodes import shared_nodes

FILES = "/api/2.0/mlflow-artifacts/artifacts/"


class TeamSite:
    """The teams ``vision`` and ``vision-2``, after `serve`."""

    def __init__(self, endpoints, token, stack):
        self.endpoints, self.token, self.stack = endpoints, token, stack
        self.admin = self.connect(token)
        self._portal = stack.enter_context(start_blocking_portal())
        self.console = stack.enter_context(ExitStack())
        self._http = stack.enter_context(httpx.Client(trust_env=False, timeout=60))

    def serve(self, root):
        self.root = root
        console = served(self.endpoints, artifacts=str(root), teams=True)
        self.url = self.console.enter_context(self._portal.wrap_async_context_manager(console))
        self.run(f"md root --console {self.url}")
        self.run("team add vision vision-2")

    def connect(self, token):
        return self.stack.enter_context(synod.connect(self.endpoints, token=token, timeout_s=60, drain_s=0))

    def metadata(self, team, token=None):
        return synod.Metadata(self.connect(token or self.token), prefix=team_prefix(team))

    def run(self, line, status=0, token=None, **options):
        words = shlex.split(line, comments=True) + ([] if line.startswith("restore") else ["--timeout=60"])
        result = CliRunner().invoke(
            main, words, env={"SYNOD_TOKEN": token or self.token}, catch_exceptions=False, **options
        )
        assert result.exit_code == status, result.output
        return result

    def report(self, line, **options):
        return json.loads(self.run(f"{line} --json", **options).stdout)

    def member(self, team, user):
        """Add a writer, and return its token."""
        self.admin.auth.add_user(user)
        self.admin.auth.grant_role(user, f"{team}-write")
        return self.admin.auth.create_token(user, user=user)

    def request(self, method, path, token=None, **options):
        headers = {} if token == "" else {"authorization": f"Bearer {token or self.token}"}
        return self._http.request(method, self.url + path, headers=headers, **options)

    def call(self, team, route, token=None, **fields):
        method, path = route.split()
        response = self.request(method, f"/t/{team}{API}{path}", token, json=fields)
        assert response.is_success, response.text
        return response.json()

    def upload(self, team, content, token=None):
        """Create a run with one file, both named by ``content``, and return the file's URL path."""
        run = self.call(team, "POST runs/create", token, experiment_id="0", run_name=content)["run"]["info"]
        path = f"/t/{team}{FILES}{run['artifact_uri'].removeprefix('mlflow-artifacts:/')}/{content}"
        self.request("PUT", path, token, content=content).raise_for_status()
        return path


@contextmanager
def team_site(directory, monkeypatch):
    monkeypatch.chdir(directory)
    monkeypatch.delenv("SYNOD_DATA_FOLDER", raising=False)
    monkeypatch.setattr("synod.datasets.content.storage.console_client.BACKOFF_INITIAL_S", 0.001)
    with shared_nodes(directory, 1) as endpoints, ExitStack() as stack:
        for name, value in {
            "ENDPOINTS": endpoints,
            "HOME": directory / "home",
            "DATA_CACHE": directory / "cache",
        }.items():
            monkeypatch.setenv(f"SYNOD_{name}", str(value))
        with synod.connect(endpoints, timeout_s=60) as store:
            store.auth.add_user("root")
            store.auth.grant_role("root", "root")
            token = store.auth.create_token("admin", user="root")
            store.auth.enable()
        yield TeamSite(endpoints, token, stack)
