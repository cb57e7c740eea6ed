"""The helpers that `test_file_layer` shares with other tests."""

import threading
from typing import NamedTuple

import pytest

from replica.client import connect_async
from synod.console.artifacts.root import PendingFile
from synod.filestore.sources import local_path
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from tests.support.file_site import FileSite, read_tree
from tests.support.mlflow_routes import API, FILES, api_client

MODEL = {"MLmodel": b"flavors", "data/weights": b"weights"}


def kinds(quick, *others):
    """Parametrize a test by the kind of its source. `make test` runs the first."""
    return pytest.mark.parametrize("kind", [quick, *(pytest.param(each, marks=pytest.mark.heavy) for each in others)])


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    store, root = connect_async("memory:"), tmp_path / "artifacts"
    async with api_client(root, lambda *_, **__: store) as http:
        yield FileSite(http, AsyncMetadata(store), root, tmp_path)
        assert not (await check(store)).faults


async def run_with_model(site, kind):
    """Return a run that has `MODEL` at ``model``."""
    if kind == "logged":
        return await site.log(None, "model", MODEL)
    if kind == "logged in a parent":
        files = {f"model/{name}": content for name, content in MODEL.items()}
        return await site.log(None, "out", files | {"other": b"o"})
    run = await site.new_run() if kind in {"uploaded", "mixed"} else await site.log(None, "notes", b"n")
    for number, (name, content) in enumerate(MODEL.items()):
        is_native = kind == "logged one by one" or (kind == "mixed" and number)
        await (site.log if is_native else site.put)(run, f"model/{name}", content)
    return run


def source_in(kind):
    return "out/model" if kind == "logged in a parent" else "model"


def pause_commit(monkeypatch, is_chosen):
    """Hold back the first commit of a file whose path is chosen. Return the held files, and the event that ends it."""
    paused, resumed, commit = [], threading.Event(), PendingFile.commit

    def pause(file):
        if not paused and is_chosen(file._upload._path):
            paused.append(file)
            assert resumed.wait(60)
        return commit(file)

    monkeypatch.setattr(PendingFile, "commit", pause)
    return paused, resumed


class LoggedModel(NamedTuple):
    """What MLflow's client keeps of a logged model."""

    id: str
    uri: str

    @classmethod
    async def create(cls, site, files, experiment_id="0"):
        info = (await site.call("POST", "logged-models", experiment_id=experiment_id))["model"]["info"]
        model = cls(info["model_id"], info["artifact_uri"])
        for name, content in files.items():
            await model.put(site, name, content)
        return model

    async def put(self, site, name, content):
        await site.file("PUT", f"{self.uri}/{name}", content)

    async def artifact(self, site):
        return await site.mlflow.logged_models.resolve(self.id)

    async def files(self, site):
        """Return its files, which the proxy must deliver as they lie at the artifact's URI."""
        stored = read_tree(local_path((await self.artifact(site)).uri))
        found = {name: content for name, content in stored.items() if ".synod-manifest" not in name}
        assert await site.proxied(self.uri) == found
        for name, content in found.items():
            url = f"{API}logged-models/{self.id}/artifacts/files"
            assert (await site.http.get(url, params={"artifact_file_path": name})).content == content
        return found

    async def register(self, site, name=""):
        """Register it, or one of its paths, as the next version of ``net``, and return that version's name."""
        await site.http.post(API + "registered-models/create", json={"name": "net"})
        source = f"{self.uri}/{name}" if name else f"models:/{self.id}"
        created = await site.call("POST", "model-versions/create", name="net", source=source, model_id=self.id)
        return f"net@{created['model_version']['version']}"


async def create_at_url(site, path="web"):
    """Create a run and a logged model at the proxy's HTTP URL. Returns the run's id and URI, and the model.

    The URIs are spelled as `FileSite` needs them.
    """
    url = f"http://console.invalid{FILES}"
    created = await site.call("POST", "experiments/create", name=path, artifact_location=f"{url}/{path}")
    run, model = (
        (await site.call("POST", "runs/create", **created))["run"]["info"],
        await LoggedModel.create(site, {}, **created),
    )
    run_uri, model_uri = ("mlflow-artifacts:" + each.removeprefix(url) for each in (run["artifact_uri"], model.uri))
    return run["run_id"], run_uri, model._replace(uri=model_uri)
