"""MLflow's model registry and logged models over HTTP, and their native side."""

import asyncio
import json
import random

import pytest

from synod.filestore.sources import local_path
from synod.metadata import AsyncMetadata, NotFound
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.transfer import export, import_records

pytestmark = pytest.mark.heavy

S3 = "s3://bucket/model"


class Api:
    def __init__(self, console):
        self.md, self._client = console.md, console.client
        self.root = console.app.state.artifacts

    async def send(self, method, path, **fields):
        body = {"params" if method == "GET" else "json": fields}
        return (await self._client.request(method, f"/api/2.0/mlflow/{path}", **body)).json()

    async def __call__(self, method, path, **fields):
        response = await self.send(method, path, **fields)
        assert "error_code" not in response, response
        return next(iter(response.values()), None)

    async def error(self, method, path, **fields):
        return (await self.send(method, path, **fields)).get("error_code")

    async def model(self, name, versions=0):
        await self("POST", "registered-models/create", name=name)
        return [await self.version(name) for _ in range(versions)]

    async def version(self, name, source=S3, **fields):
        return await self("POST", "model-versions/create", name=name, source=source, **fields)

    async def run(self, experiment_id="0"):
        return (await self("POST", "runs/create", experiment_id=experiment_id))["info"]

    async def logged(self, **fields):
        return (await self("POST", "logged-models", experiment_id="0", **fields))["info"]

    async def upload(self, uri, name, content):
        path = f"/api/2.0/mlflow-artifacts/artifacts/{uri.removeprefix('mlflow-artifacts:/')}/{name}"
        assert (await self._client.put(path, content=content)).is_success


@pytest.fixture
async def api(console):
    yield Api(console)
    assert not (await check(console.md.store)).faults


def pairs(**values):
    return [{"key": key, "value": value} for key, value in values.items()]


async def test_a_registered_version_is_a_native_version_with_lineage_and_files(api, tmp_path):
    run = await api.run()
    logged = await api.logged(name="net", source_run_id=run["run_id"])
    await api.upload(logged["artifact_uri"], "data/weights", b"w")
    await api.model("my net@eu")
    source = f"models:/{logged['model_id']}"
    version = await api.version("my net@eu", source, model_id=logged["model_id"], tags=pairs(a="b"), description="d")
    assert (version["version"], version["run_id"], version["source"]) == ("1", run["run_id"], source)
    await api("POST", "registered-models/alias", name="my net@eu", alias="best", version="1")
    assert await api("GET", "model-versions/get-download-uri", name="my net@eu", version="1") == logged["artifact_uri"]
    native = await api.md.resolve("my net@eu@best")
    assert native == await api.md.resolve("my net@eu") == await api.md.resolve("my net@eu@1")
    assert (fetch_files(native, tmp_path, None) / "data/weights").read_bytes() == b"w"
    upstream = await api.md.lineage(native, direction="up")
    assert {each.type for each in upstream.nodes.values()} == {"synod.model", "synod.logged_model", "synod.run"}
    (tag,) = (await api("GET", f"logged-models/{logged['model_id']}"))["info"]["tags"]
    assert json.loads(tag["value"]) == [{"name": "my net@eu", "version": 1}]


async def test_a_native_model_is_a_registered_model(api, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", api.root.uri)
    (tmp_path / "net.pt").write_text("w")
    await api.md.define_type("Train", kind="execution")
    async with api.md.execution("Train") as run:
        await run.log_model(tmp_path / "net.pt", "net", aliases="best")
    version = await api("GET", "registered-models/alias", name="net", alias="best")
    assert (await api("GET", "runs/get", run_id=version["run_id"]))["info"]["status"] == "FINISHED"
    assert [each.name for each in api.root.entries(api.root.path_of(version["source"]))] == ["net.pt"]
    assert len(await api("GET", "model-versions/search", filter=f"run_id = '{version['run_id']}'")) == 1
    await api("POST", "registered-models/set-tag", name="net", key="k", value="v")
    (model,) = await api("GET", "registered-models/search", filter="tags.k = 'v'")
    assert model["creation_timestamp"] == model["last_updated_timestamp"] == version["creation_timestamp"]
    assert await api.error("POST", "registered-models/create", name="net") == "RESOURCE_ALREADY_EXISTS"
    assert (await api.version("net"))["version"] == "2"


async def test_a_native_alias_is_not_mistaken_for_the_latest_version(api):
    await api.model("m", 2)
    await api.md.alias("m@Latest", 1)
    for alias, number in {"Latest": "1", "latest": "2", "LATEST": "2"}.items():
        assert (await api("GET", "registered-models/alias", name="m", alias=alias))["version"] == number


async def test_the_source_of_a_native_version_can_be_registered_with_its_run(api, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", api.root.uri)
    await api.md.define_type("Train", kind="execution")
    async with api.md.execution("Train") as run:
        for content in "12":
            (tmp_path / "net.pt").write_text(content)
            await run.log_model(tmp_path / "net.pt", "net")
    version = await api("GET", "model-versions/get", name="net", version="1")
    await api.model("prod")
    fields = {"name": "prod", "source": version["source"]}
    other = (await api.run())["run_id"]
    assert await api.error("POST", "model-versions/create", **fields, run_id=other) == "INVALID_PARAMETER_VALUE"
    copy = await api.version(**fields, run_id=version["run_id"])
    assert (copy["source"], copy["run_id"]) == (version["source"], version["run_id"])
    await api("DELETE", "model-versions/delete", name="net", version="1")
    assert await api("GET", "model-versions/get-download-uri", name="prod", version="1") == version["source"]
    assert fetch_files(await api.md.resolve("prod"), tmp_path / "out", None).read_text() == "1"


async def test_version_numbers_are_distinct_under_concurrency_and_never_reused(api):
    await api.model("m")
    stores = [MlflowStore(api.md, api.root.uri) for _ in range(4)]
    created = await asyncio.gather(*(each.registry.versions.create("m", S3) for each in stores * 3))
    assert sorted(int(each.version) for each in created) == list(range(1, 13))
    await api("POST", "registered-models/alias", name="m", alias="a", version="12")
    await api("DELETE", "model-versions/delete", name="m", version="12")
    assert await api.error("GET", "model-versions/get", name="m", version="12") == "RESOURCE_DOES_NOT_EXIST"
    assert await api.error("GET", "registered-models/alias", name="m", alias="a") == "INVALID_PARAMETER_VALUE"
    assert (await api("GET", "registered-models/alias", name="m", alias="latest"))["version"] == "11"
    assert (await api.version("m"))["version"] == "13"


async def test_stages(api):
    await api.model("m", 3)

    async def move(version, stage, **more):
        await api("POST", "model-versions/transition-stage", name="m", version=version, stage=stage, **more)
        latest = await api("POST", "registered-models/get-latest-versions", name="m")
        return {each["current_stage"]: each["version"] for each in latest}

    assert await move("3", "production") == {"None": "2", "Production": "3"}
    assert await move("1", "Production", archive_existing_versions=True) == {
        "None": "2",
        "Production": "1",
        "Archived": "3",
    }
    assert (await api.md.resolve("m")).version == "2"
    assert await move("3", "None") == {"None": "3", "Production": "1"}


async def test_a_large_model_is_renamed_and_deleted_even_if_the_server_dies(api, monkeypatch):
    await api.model("old", 20)
    for number in range(20):
        await api("POST", "registered-models/alias", name="old", alias=f"a{number}" + "x" * 5 * number, version="20")
    await api("POST", "registered-models/set-tag", name="old", key="k", value="v")
    dying = MlflowStore(api.md, api.root.uri)
    with monkeypatch.context() as patch:
        patch.setattr(api.md.backend.renamer, "finish", lambda: asyncio.sleep(0))
        await dying.registry.models.rename("old", "new")
    assert (await api.md.versions("new"))[-1].name == "old@20"
    await api.model("old", 1)  # finishes the rename
    model = await api("GET", "registered-models/get", name="new")
    assert (len(model["aliases"]), model["tags"]) == (20, pairs(k="v"))
    assert (await api.md.resolve("new@a0")).name == "new@20"
    assert await api.error("POST", "registered-models/rename", name="new", new_name="old") == "RESOURCE_ALREADY_EXISTS"
    await api("DELETE", "registered-models/delete", name="new")
    assert [each["name"] for each in await api("GET", "registered-models/search")] == ["old"]
    assert not await api.md.aliases()
    with pytest.raises(NotFound):
        await api.md.resolve("new@20")
    assert [each["version"] for each in await api.model("new", 1)] == ["1"]
    assert "tags" not in await api("GET", "registered-models/get", name="new")


async def test_a_version_that_a_package_pins_is_not_deleted(api):
    await api.model("m", 1)
    await api.md.package("release", [pinned := await api.md.resolve("m@1")])
    assert "release@1.0.0" in (await api.send("DELETE", "model-versions/delete", name="m", version="1"))["message"]
    await api("DELETE", "registered-models/delete", name="m")
    assert (await api.md.get(pinned)).uri == f"{S3}/"


async def test_search_filters_sorts_and_pages(api):
    for name in ("b", "a", "c"):
        await api.model(name, 2)
    await api("POST", "model-versions/set-tag", name="a", version="1", key="ok", value="yes")

    async def versions(**query):
        return [each["name"] + each["version"] for each in await api("GET", "model-versions/search", **query) or []]

    assert await versions(filter="tags.ok = 'yes' AND tag.`mlflow.prompt.is_prompt` != 'true'") == ["a1"]
    assert await versions(filter="tag.`mlflow.prompt.is_prompt` = 'true'") == []
    assert await versions(filter="name = 'a' AND version_number = '2'") == ["a2"]
    assert await versions(filter="name IN ('a', 'c') AND version_number > 1", order_by="name DESC") == ["c2", "a2"]
    first = await api.send("GET", "registered-models/search", max_results=2)
    rest = await api("GET", "registered-models/search", page_token=first["next_page_token"])
    assert [each["name"] for each in first["registered_models"] + rest] == ["a", "b", "c"]


async def test_invalid_requests_get_mlflows_error_codes(api):
    await api.model("m", 1)
    await api.md.draft("dataset", "data")
    invalid, missing = "INVALID_PARAMETER_VALUE", "RESOURCE_DOES_NOT_EXIST"
    prompt = [{"key": "mlflow.prompt.is_prompt", "value": "true"}]
    cases = [
        *(
            (invalid, "POST", "registered-models/create", {"name": name})
            for name in ("", " ", "a/b", "a:b", "..", "data")
        ),
        (invalid, "POST", "model-versions/create", {"name": "m", "source": S3, "tags": prompt}),
        (invalid, "POST", "model-versions/create", {"name": "m", "source": "dummy-source"}),
        *(
            (invalid, "POST", "registered-models/alias", {"name": "m", "version": "1", "alias": alias})
            for alias in ("", "v1", "2", "Latest", "a@b")
        ),
        (invalid, "GET", "model-versions/get", {"name": "m", "version": "one"}),
        (missing, "GET", "model-versions/get", {"name": "m", "version": "9" * 30}),
        (missing, "GET", "registered-models/get", {"name": "data"}),
        (missing, "POST", "model-versions/create", {"name": "other", "source": S3}),
        (invalid, "POST", "model-versions/set-tag", {"name": "m", "version": "1", "key": "synod.stage"}),
        (invalid, "POST", "model-versions/transition-stage", {"name": "m", "version": "1", "stage": "live"}),
        (invalid, "GET", "registered-models/search", {"filter": "name > 'a'"}),
        (missing, "GET", "logged-models/experiment:0", {}),
        (invalid, "POST", "logged-models", {"experiment_id": "0", "name": "a.b"}),
        (invalid, "POST", "logged-models/search", {"experiment_ids": ["0"], "order_by": [{"field_name": "params.a"}]}),
    ]
    for code, method, path, fields in cases:
        assert await api.error(method, path, **fields) == code, (path, fields)


async def test_a_version_that_is_registered_from_another_one_takes_over_its_run(api):
    run_id = (await api.run())["run_id"]
    await api.model("m")
    await api.version("m", f"runs:/{run_id}/model", run_id=run_id)
    assert (await api.version("m", "models:/m/1"))["run_id"] == run_id
    assert await api.error("POST", "model-versions/create", name="m", source="models:/m/1", run_id="other")


async def test_a_source_in_a_run_that_names_a_logged_model_has_that_models_files(api, tmp_path):
    run = await api.run()
    run_id = run["run_id"]
    for name, step in (("net", 1), ("net", 2), ("other", 3)):
        logged = await api.logged(name=name, source_run_id=run_id)
        await api.upload(logged["artifact_uri"], "weights", b"%d" % step)
        await api("POST", "runs/outputs", run_id=run_id, models=[{"model_id": logged["model_id"], "step": step}])
    await api.model("m")
    await api.version("m", f"runs:/{run_id}/net", run_id=run_id)
    assert (fetch_files(await api.md.resolve("m"), tmp_path, None) / "weights").read_bytes() == b"2"


async def test_a_source_must_lie_in_the_artifacts_of_its_run(api, tmp_path):
    await api.model("m")
    run, other = await api.run(), await api.run()
    own, run_id = run["artifact_uri"], run["run_id"]
    await api.upload(own, "model/MLmodel", b"")
    directory = local_path(api.root.uri_of(api.root.path_of(own)))
    (directory / "link").symlink_to(tmp_path)
    refused = [
        *(f"{own}/{up}/x" for up in ("..", "%2e%2e", "%252E%252E", "a\\..", "..%2f..", "%00", "link")),
        *(
            f"{own}x",
            other["artifact_uri"],
            "mlflow-artifacts:/",
            own.replace(":/", "://host/"),
            f"MLFLOW-ARTIFACTS:/{run_id}",
        ),
        *(f"runs:/{run_id}/..", f"runs:/{run_id}/link", f"runs:/{other['run_id']}/model", "models:/m-1"),
        *(
            "/etc",
            "file:///etc",
            "file://localhost/etc",
            "etc",
            " /etc",
            "~",
            "simplecache::file:///etc",
            "http://host/m",
        ),
    ]
    for source in refused:
        code = await api.error("POST", "model-versions/create", name="m", source=source, run_id=run_id)
        assert code == "INVALID_PARAMETER_VALUE", source
    for source in (f"{own}/model", f"runs:/{run_id}/model", "models:/m/2"):
        version = await api.version("m", source, run_id=run_id)
        assert (await api.md.resolve(f"m@{version['version']}")).uri == f"{directory.as_uri()}/model/"
    rng = random.Random(1)
    parts = [
        own,
        "mlflow-artifacts:",
        "runs:/",
        "file:",
        run_id,
        "/",
        "/",
        ".",
        "%2e",
        "%",
        "25",
        "link",
        "?",
        "#",
        "[",
        "\\",
    ]
    for _ in range(150):
        source = "".join(rng.choices(parts, k=rng.randint(1, 5)))
        if await api.error("POST", "model-versions/create", name="m", source=source, run_id=run_id) is None:
            uri = (await api.md.resolve("m")).uri
            assert not uri or local_path(uri).resolve().is_relative_to(directory), source


async def test_the_logged_models_of_a_deleted_experiment_are_hidden_until_it_is_restored(api):
    experiment_id = await api("POST", "experiments/create", name="old")
    created = await api("POST", "logged-models", experiment_id=experiment_id, name="m")
    path = f"logged-models/{created['info']['model_id']}"
    await api("POST", "experiments/delete", experiment_id=experiment_id)
    assert await api.error("GET", path) == "RESOURCE_DOES_NOT_EXIST"
    assert await api("GET", path, allow_deleted=True) == created
    assert not await api("POST", "logged-models/search", experiment_ids=[experiment_id])
    await api("POST", "experiments/restore", experiment_id=experiment_id)
    assert await api("GET", path) == created
    assert await api("POST", "logged-models/search", experiment_ids=[experiment_id]) == [created]


async def test_logged_models_are_searched_by_metrics_on_data_sets(api):
    run = await api.run()
    ids = {}
    for name, train, test in (("a", 0.9, 0.1), ("b", 0.8, 0.7), ("c", None, None)):
        info = await api.logged(
            name=name, source_run_id=run["run_id"], params=pairs(lr="1e-3", n=name), tags=pairs(t=name)
        )
        ids[name] = info["model_id"]
        point = {"key": "acc", "timestamp": 1, "model_id": ids[name], "dataset_digest": "d"}
        points = [
            point | {"value": train, "step": 2, "dataset_name": "train"},
            point | {"value": test, "dataset_name": "test"},
        ]
        for _ in range(2 if train else 0):
            await api("POST", "runs/log-batch", run_id=run["run_id"], metrics=points)

    async def search(**query):
        found = await api("POST", "logged-models/search", experiment_ids=["0", "77"], **query)
        return "".join(each["info"]["name"] for each in found or [])

    assert await search(order_by=[{"field_name": "metrics.acc"}]) == "bac"
    assert await search(order_by=[{"field_name": "metrics.acc", "dataset_name": "test"}]) == "abc"
    assert await search(filter="metrics.acc > 0.5", datasets=[{"dataset_name": "test"}]) == "b"
    assert await search(datasets=[{"dataset_name": "test", "dataset_digest": "other"}]) == ""
    assert await search(filter="params.lr = '1e-3' AND tags.t IN ('c', 'x')") == "c"
    model = await api("PATCH", f"logged-models/{ids['a']}", status="LOGGED_MODEL_READY")
    assert sorted((each["dataset_name"], each["run_id"]) for each in model["data"]["metrics"]) == [
        ("test", run["run_id"]),
        ("train", run["run_id"]),
    ]
    assert await search(filter="status = 'READY'") == "a"
    assert await api.error("POST", f"logged-models/{ids['a']}/params", params=pairs(n="other")) == "BAD_REQUEST"
    await api("DELETE", f"logged-models/{ids['a']}/tags/t")
    assert await api.error("DELETE", f"logged-models/{ids['a']}/tags/t") == "RESOURCE_DOES_NOT_EXIST"
    await api("DELETE", f"logged-models/{ids['a']}")
    assert await search(order_by=[{"field_name": "name"}]) == "bc"
    assert await api.error("GET", f"logged-models/{ids['a']}") == "RESOURCE_DOES_NOT_EXIST"
    assert await api("GET", f"logged-models/{ids['a']}", allow_deleted="true")


async def test_an_export_preserves_the_registry(api):
    await api.model("empty")
    await api.model("a@b", 2)
    await api("PATCH", "registered-models/update", name="a@b", description="text")
    await api("POST", "registered-models/alias", name="a@b", alias="best", version="1")
    await api("DELETE", "model-versions/delete", name="a@b", version="2")
    model_id = (await api.logged(params=pairs(lr="0.1")))["model_id"]
    ours = MlflowStore(api.md, api.root.uri)
    theirs = MlflowStore(AsyncMetadata(api.md.store, prefix="other/"), api.root.uri)
    await import_records(theirs.metadata, [each async for each in export(api.md)])
    assert await theirs.registry.search.models() == await ours.registry.search.models()
    assert await theirs.logged_models.get(model_id) == await ours.logged_models.get(model_id)
    assert not (await check(api.md.store, prefix="other/")).faults


def prompt_tags(template):
    return pairs(**{"mlflow.prompt.is_prompt": "true", "mlflow.prompt.text": template})


@pytest.mark.parametrize("path", ["registered-models/search", "model-versions/search"])
async def test_only_a_search_that_asks_for_prompts_finds_them(api, path):
    await api.model("model", 1)
    await api("POST", "registered-models/create", name="prompt", tags=prompt_tags("")[:1])
    await api.version("prompt", "dummy-source", tags=prompt_tags("Hello {{name}}"))
    cases = {"": "model", "!= 'true'": "model", "= 'false'": "model", "= 'true'": "prompt", "!= 'false'": "prompt"}
    for comparison, name in cases.items():
        found = await api("GET", path, filter=comparison and f"tags.`mlflow.prompt.is_prompt` {comparison}")
        assert [each["name"] for each in found] == [name]


async def test_templates_of_mlflows_greatest_length_are_searched_exported_and_imported(api):
    template = "😀" * 100_000
    await api("POST", "registered-models/create", name="long", tags=prompt_tags("")[:1])
    for _ in range(12):
        await api.version("long", "dummy-source", tags=prompt_tags(template))
    too_long = {"name": "long", "source": "dummy-source", "tags": prompt_tags("x" * 100_001)}
    assert await api.error("POST", "model-versions/create", **too_long) == "INVALID_PARAMETER_VALUE"
    copy = AsyncMetadata(api.md.store, prefix="copy/")
    await import_records(copy, [record async for record in export(api.md)])
    versions, _ = await MlflowStore(copy, api.root.uri).registry.search.versions(
        "tags.`mlflow.prompt.is_prompt` = 'true'"
    )
    assert [version.tags[1].value == template for version in versions] == [True] * 12
    await api("DELETE", "registered-models/delete", name="long")
