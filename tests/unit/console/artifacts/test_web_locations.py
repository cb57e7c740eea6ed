"""Runs, logged models and versions in an experiment whose artifact location is the proxy's HTTP URL."""

import re

from synod.metadata.storage.file_paths import parse_path
from tests.support.file_site import read_tree
from tests.unit.console.artifacts.file_layer_support import create_at_url, site

__all__ = ["site"]


async def block(site, uri, name):
    await site.md.backend.files.retire(parse_path(f"{site.root}{uri.removeprefix('mlflow-artifacts:')}"), [name])


async def register(site, run, model):
    return await site.register((await site.md.by_external_id(run)).id, "model"), await model.register(site)


async def collect(site, *, run="", model=None):
    """Delete a run and a logged model, collect the garbage, and return the contents of the root."""
    if run:
        await site.call("POST", "runs/delete", run_id=run)
        await site.call("DELETE", f"logged-models/{model.id}")
    await site.md.gc(grace_s=0, unregistered=True)
    return sorted(read_tree(site.root).values())


async def test_gc_keeps_the_files_that_only_a_url_names(site, monkeypatch):
    with monkeypatch.context() as patch:  # as an earlier release has recorded them
        patch.setattr("synod.metadata.uploads.locations._PROXY_URL", re.compile(r"(?!)"))
        owners = {name: await create_at_url(site, name) for name in ("plain", "registered")}
        for name, (run, uri, model) in owners.items():
            await site.file("PUT", f"{uri}/model/weights", name.encode())
            await model.put(site, "weights", name.encode())
            await site.call("POST", "runs/update", run_id=run, status="FINISHED")
        await register(site, run, model)
    assert await collect(site) == [b"plain"] * 2 + [b"registered"] * 2
    for run, _, model in owners.values():
        left = await collect(site, run=run, model=model)
    assert left == [b"registered"] * 2


async def test_uploads_to_blocked_paths_reach_the_run_the_model_and_their_versions(site):
    run, uri, model = await create_at_url(site)
    for top in (f"{uri}/model", model.uri):
        await site.file("PUT", f"{top}/weights", b"weights")
    versions = await register(site, run, model)
    await block(site, uri, "model/MLmodel")
    await block(site, model.uri, "MLmodel")
    expected = {"weights": b"weights", "MLmodel": b"patched"}
    for top in (f"{uri}/model", model.uri):
        await site.file("PUT", f"{top}/MLmodel", b"patched")
        assert await site.proxied(top) == expected
    await collect(site, run=run, model=model)
    assert [await site.version(each) for each in versions] == [expected] * 2


async def test_a_version_whose_files_are_on_another_server_keeps_its_url(site):
    run, _, model = await create_at_url(site)
    versions = await register(site, run, model)
    assert [(await site.md.resolve(each)).uri for each in versions] == ["", ""]
    assert (await site.download_uri(versions[1])).startswith("http://console.invalid/")


async def test_a_version_that_has_only_a_url_keeps_the_files_of_a_model_that_has_moved(site):
    run, _, model = await create_at_url(site)
    await model.register(site)
    await block(site, model.uri, "weights")
    await model.put(site, "weights", b"weights")
    assert await collect(site, run=run, model=model) == [b"weights"]
    assert await site.proxied(model.uri) == {"weights": b"weights"}
