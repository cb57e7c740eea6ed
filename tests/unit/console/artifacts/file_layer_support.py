"""The helpers that `test_file_layer` shares with other tests."""

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from tests.support.file_site import FileSite
from tests.support.mlflow_routes import api_client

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
