"""A team whose model ``net`` is protected, its members' clients, and every way to get bytes for that name."""

import itertools
import re
import shlex
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import httpx
import pytest
from anyio.from_thread import start_blocking_portal
from click.testing import CliRunner

from replica.access.passwords import hash_token
from replica.access.teams import team_prefix
from replica.client import connect
from synod.cli import main
from synod.metadata import Metadata
from synod.metadata.api.run_names import find_files
from synod.metadata.storage.file_paths import pinned_directory
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.connections import CONNECTIONS
from tests.integration.console.support import served
from tests.support.file_site import read_tree
from tests.support.mlflow_routes import API, FILES
from tests.support.nodes import shared_nodes

GOOD, OTHER = {"weights": b"good"}, {"weights": b"else"}
ADMIN = "administrator"


@contextmanager
def running_site(directory, root):
    """Run a replica that needs tokens, and a console for its teams."""
    tokens = directory / "tokens.toml"
    tokens.write_text(f'[[tokens]]\nname = "admin"\nsha256 = "{hash_token(ADMIN)}"\nrole = "admin"\n')
    with (
        shared_nodes(directory, 1, security__tokens=str(tokens), etcd__enabled=True) as address,
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(served(address, artifacts=str(root), teams=True)) as url,
    ):
        yield SimpleNamespace(address=address, url=url, root=root, numbers=itertools.count())


class Member:
    """The clients of one token."""

    def __init__(self, team, token):
        self.team, self.token, self._form_key = team, token, None
        self.store = team.stack.enter_context(connect(team.site.address, token=token, timeout_s=60))
        self.md = Metadata(self.store, prefix=team.prefix)
        options = {"headers": {"authorization": f"Bearer {token}"}, "timeout": 60, "trust_env": False, "verify": False}
        self.http = team.stack.enter_context(httpx.Client(base_url=team.url, **options))

    def cli(self, line):
        return CliRunner().invoke(main, shlex.split(line), env={"SYNOD_TOKEN": self.token}, catch_exceptions=False)

    def run(self, line):
        result = self.cli(line)
        assert result.exit_code == 0, result.output
        return result.output

    def call(self, method, route, **fields):
        return self.http.request(method, API + route, **{"params" if method == "GET" else "json": fields})

    def get(self, route, **fields):
        return self.call("GET", route, **fields).raise_for_status().json()

    def form(self, path, **fields):
        """Submit a form as a browser that has signed in."""
        browser = {"authorization": ""}

        def read_key():
            return re.search(r'name="form_key" value="(\w+)"', self.http.get("/sign-in", headers=browser).text)[1]

        if self._form_key is None:
            self.http.post("/sign-in", data={"form_key": read_key(), "token": self.token}, headers=browser)
            self._form_key = read_key()
        return self.http.post(path, data={"form_key": self._form_key, **fields}, headers=browser)

    def log(self, files, name="net", **options):
        with self.md.execution("synod.run", context="experiment") as run:
            run.log_model(self.team.directory(files), name, **options)
        self.last_run = self.md.get(run.id)
        return self.md.resolve(name)

    def download(self, ref):
        found, options = find_files(self.md, ref, None, None)
        return read_tree(fetch_files(found, None, options))

    def proxied(self, uri):
        """Download a flat directory as MLflow's client does."""
        path = uri.removeprefix("mlflow-artifacts:/")
        listing = self.http.get(FILES, params={"path": path}).raise_for_status().json()
        names = [file["path"] for file in listing.get("files", ())]
        return {name: self.http.get(f"{FILES}/{path}/{name}").raise_for_status().content for name in names}

    def by_number(self, number):
        return self.proxied(self.get("model-versions/get-download-uri", name="net", version=number)["artifact_uri"])

    def by_alias(self):
        return self.get("registered-models/alias", name="net", alias="production")["model_version"]

    def by_stage(self):
        found = self.get("registered-models/get-latest-versions", name="net", stages="Production")["model_versions"]
        return max(found, key=lambda version: int(version["version"]))

    def watched(self, name, stage=None):
        with self.md.watch_promotions(name, stage=stage) as watch:
            return watch.next(timeout_s=60)

    def ways(self):
        """Return the functions that give the files of the alias or of the stage, by name."""

        def file(url, **params):
            return {"weights": self.http.get(url, params={"path": "weights", **params}).raise_for_status().content}

        return {
            "download": lambda: self.download("net@production"),
            "MLflow's alias": lambda: self.by_number(self.by_alias()["version"]),
            "MLflow's stage": lambda: self.by_number(self.by_stage()["version"]),
            "MLflow's source": lambda: self.proxied(self.by_alias()["source"]),
            "MLflow's UI": lambda: file("/model-versions/get-artifact", name="net", version=self.by_alias()["version"]),
            "resolve": lambda: self.download(self.md.resolve("net@production")),
            "watch": lambda: self.download(self.watched("net@production").after),
            "stage's watch": lambda: self.download(self.watched("net", "Production").after_name),
            "page": lambda: file(f"/files/{self.md.aliases()['net@production']}"),
        }


class Team:
    """``net@1`` has the alias and the stage, and ``net@2`` other bytes. The reader's token is limited to the prefix."""

    def __init__(self, site, scratch, stack):
        name = self.name = f"team-{next(site.numbers)}"
        self.site, self.scratch, self.stack = site, scratch, stack
        self.prefix, self.url = team_prefix(name), f"{site.url}/t/{name}"
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        stack.callback(CONNECTIONS.close)
        patch.setattr("synod.metadata.storage.artifact_root._has_directory", lambda _route: False)
        patch.delenv("SYNOD_ARTIFACTS", raising=False)
        for variable, value in {"ENDPOINTS": site.address, "PREFIX": name, "DATA_CACHE": scratch / "cache"}.items():
            patch.setenv(f"SYNOD_{variable}", str(value))
        self.admin = Member(self, ADMIN)
        self.admin.run(f"team add {name}")
        self.admin.run(f"team add {name} --artifacts {site.root} --console {site.url}")
        self.admin.run(f"team add-member {name} {name}-lead --maintainer")
        auth, lead = self.admin.store.auth, f"{name}-lead"
        self.writer = Member(self, auth.create_token(f"{name}-job", user=lead))
        self.maintainer = Member(self, auth.create_token(f"{name}-release", user=lead, roles=[f"{name}-maintain"]))
        self.reader = Member(self, auth.create_token(f"{name}-serving", "read", prefixes=[self.prefix]))
        patch.setenv("SYNOD_TOKEN", self.writer.token)
        self.good = self.writer.log(GOOD, aliases="production")
        self.run = self.writer.last_run
        self.writer.md.set_stage(self.good, "Production")
        self.other = self.writer.log(OTHER)
        self.admin.run("md protect-alias production")
        self.admin.run("md protect-stage Production")

    def directory(self, files):
        path = self.scratch / f"files-{next(self.site.numbers)}"
        for name, content in files.items():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            (path / name).write_bytes(content)
        return path

    def path_of(self, version):
        return version.uri[version.uri.index("stores/") :].removesuffix("/")

    def pinned_files(self):
        return sorted((self.site.root / pinned_directory(self.prefix)).rglob("weights"))

    def expect(self, files, after="", ways=None):
        for name, read in list(self.reader.ways().items())[:ways]:
            assert read() == files, f"{name} after {after}"


@contextmanager
def protected_team(site, scratch):
    with ExitStack() as stack:
        yield Team(site, scratch, stack)
