"""The model registry's pages agree with MLflow's API."""

import html
import re
from urllib.parse import urljoin

import pytest

from synod.metadata.model import now_ms
from tests.unit.console.pages.pages_support import names_in
from tests.unit.console.tables.run_table_support import change
from tests.unit.metadata.tracking.artifacts.checkpoint_order_support import next_millisecond

pytestmark = pytest.mark.heavy

API = "/api/2.0/mlflow"


async def call(console, path, method="POST", **body):
    response = await console.client.request(method, f"{API}/{path}", json=body)
    assert response.status_code == 200, response.text
    return response.json()


@pytest.fixture
async def versions(console):
    """The native ids of three versions of the model ``a b``, which the run ``trainer`` produced."""
    run = (await call(console, "runs/create", experiment_id="0", run_name="trainer"))["run"]["info"]
    await call(console, "runs/log-metric", run_id=run["run_id"], key="acc", value=0.875, timestamp=1)
    await call(console, "registered-models/create", name="a b", description="Sorts mail")
    for _ in range(3):
        await call(console, "model-versions/create", name="a b", source=run["artifact_uri"], run_id=run["run_id"])
    return [each.id for each in await console.md.versions("a b")]


async def test_the_pages_show_versions_stages_aliases_and_the_producing_run(console, versions):
    await call(console, "registered-models/alias", name="a b", alias="champion", version="1")
    await call(console, "model-versions/transition-stage", name="a b", version="1", stage="Production")
    await call(console, "model-versions/delete", "DELETE", name="a b", version="3")
    listing, page = await console.get("/models"), await console.get("/models/a b")
    for text in ("@champion", "Production", "Sorts mail"):
        assert text in listing.text
    assert names_in(page) == ["v2", "v1"]
    assert re.findall(r"<option selected>(\w+)", page.text) == ["None", "Production"]
    assert page.text.count(">trainer</a>") == page.text.count("run's last: 0.875") == 2
    assert "a b" not in names_in(await console.get("/experiments"))
    await call(console, "registered-models/delete", "DELETE", name="a b")
    assert names_in(await console.get("/models")) == []


async def test_mlflow_sees_the_stage_and_alias_that_the_console_sets(console, versions):
    assert (await change(console, f"/change/{versions[1]}/stage", stage="Staging")).status_code == 303
    assert (await change(console, f"/change/{versions[1]}/model-alias", alias="@best")).status_code == 303
    assert (await change(console, f"/change/{versions[1]}/stage", stage="Unknown")).status_code == 409
    found = (await console.get(f"{API}/registered-models/alias?name=a b&alias=best")).json()["model_version"]
    assert (found["version"], found["current_stage"]) == ("2", "Staging")


async def test_a_model_gets_only_aliases_that_mlflow_can_resolve(console, versions):
    for alias in ("Latest", "v2", "a.b", "a b", ""):
        assert (await change(console, f"/change/{versions[0]}/model-alias", alias=alias)).status_code == 409
    assert not await console.md.aliases()


@pytest.mark.parametrize("name", ["..", "a//b", "a/b", "a?b#c"])
async def test_a_native_model_with_any_name_has_a_page(console, name):
    await console.md.publish(await console.md.draft("model", name))
    (link,) = re.findall(r'<th scope="row"><a href="([^"]*)">', (await console.get("/models")).text)
    assert names_in(await console.get(urljoin("http://127.0.0.1:8400/models", html.unescape(link)))) == ["v1"]


async def test_the_history_page_rolls_back_only_what_it_showed(console, versions):
    for version in versions:
        await change(console, f"/change/{version}/alias", alias="a b@<b>")
    await change(console, f"/change/{versions[0]}/stage", stage="Production")
    page = await console.get("/promotions?name=a b")
    assert names_in(page) == ["/Production", *["@&lt;b&gt;"] * 3]
    (action,) = re.findall(r'action="([^"]*/rollback)"', page.text)
    assert [(await change(console, action, name="a b@<b>")).status_code for _ in range(2)] == [303, 409]
    assert (await console.md.resolve("a b@<b>")).version == "2"
    assert "a b@&lt;b&gt;" in (await console.get("/audit")).text


@pytest.mark.parametrize("known", ["time", "step", "own metrics"])
async def test_versions_that_mlflow_registers_later_show_only_their_own_metrics(console, known):
    run_id = (await call(console, "runs/create", experiment_id="0"))["run"]["info"]["run_id"]
    await call(console, "registered-models/create", name="net")
    models = []
    for step, loss in enumerate((0.375, 0.125, 9.875), 1):
        point = {"run_id": run_id, "key": "val_loss", "value": loss, "step": step}
        if known == "time":
            await call(console, "runs/log-metric", timestamp=now_ms(), **point)
        logged = await call(console, "logged-models", experiment_id="0", source_run_id=run_id, name="model")
        models.append(model_id := logged["model"]["info"]["model_id"])
        output = {"model_id": model_id, "step": step if known == "step" else 0}
        await call(console, "runs/outputs", run_id=run_id, models=[output])
        next_millisecond()
        if known != "time":
            own = {"model_id": model_id} if known == "own metrics" else {}
            await call(console, "runs/log-metric", timestamp=now_ms(), **point, **own)
    for model_id in models:
        await call(console, "model-versions/create", name="net", source=f"models:/{model_id}", model_id=model_id)
    page = await console.get("/models?name=net&order=metrics.val_loss")
    if known != "own metrics":
        assert "so they come last: net@1, net@2, net@3" in page.text
        assert page.text.count("run's last: 9.875") == 3
        return
    assert names_in(page) == ["v2", "v1", "v3"]
    assert re.findall(r'class="number">([\d.]+)<', page.text) == ["2", "0.125", "1", "0.375", "3", "9.875"]
    assert names_in(await console.get("/models?name=net&order=-step")) == ["v3", "v2", "v1"]


@pytest.mark.usefixtures("versions")
async def test_values_that_may_not_be_a_versions_own_are_labelled_as_the_runs(console):
    (run,) = await console.md.find("synod.run", "name = 'trainer'")
    info = (await call(console, "runs/update", run_id=run.mlflow_id, status="FINISHED", end_time=2))["run_info"]
    assert info["status"] == "FINISHED"
    assert (await console.get("/models/a b")).text.count("run's last: 0.875") == 3
    assert (await console.client.get("/models/a b?order=size")).status_code == 409


async def test_a_versions_page_begins_with_its_aliases_metrics_and_run(console, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
    (tmp_path / "weights").write_text("weights")
    async with console.md.execution("synod.run", name="baseline") as run:
        await run.log(0, {"accuracy": 0.9})
        version = await run.log_model(tmp_path / "weights", "net", step=0, aliases="best")
    page = (await console.get(f"/artifacts/{version.id}")).text
    texts = ["net@best", "accuracy", "baseline", "<dt>Created", "<h2>Tags", version.digest]
    assert sorted(texts, key=page.index) == texts
