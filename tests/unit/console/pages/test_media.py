"""The console's endpoints for media, a metric as the x axis, and MLflow's view of natively logged images."""

import json
import random

import numpy as np
import plotly.graph_objects as go
import pytest

import synod
from synod.console.artifacts.figures import parse_figure
from synod.console.plots.x_metric import values_at

pytestmark = pytest.mark.heavy

FIGURE = go.Figure(go.Scatter(y=[1, 2], name='"</script>'), {"template": None}, [{"name": "first"}])
MLFLOW_IMAGE = "images/val~sample+step+7+timestamp+1+5f0c1e9a-1"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))


async def panels(console, *runs):
    found = (await console.get(f"/media.json?runs={','.join(map(str, runs))}")).json()
    return {(each["kind"], each["key"]): each["runs"] for each in found}


async def test_media_are_listed_by_key_and_served_by_id(console):
    ids = []
    for steps in ([10, 9], [2]):
        async with console.md.execution("synod.run") as run:
            for step in steps:
                values = {"a/b": [np.eye(2)] * 2, "h": synod.Histogram([1, 3], 2), "t": synod.Table({"x": ["<b>"]})}
                await run.log(values | {"f": FIGURE}, step=step)
        ids.append(run.id)
    found = await panels(console, *ids)
    assert [each["steps"] for each in found["images", "a/b"]] == [[9, 9, 10, 10], [2, 2]]
    files = {key: runs[0]["files"][0] for (_, key), runs in found.items()}
    image, histogram, table, figure = (files[key] for key in ("a/b", "h", "t", "f"))
    response = await console.get(f"/files/{image}")
    assert (response.headers["content-type"], response.content[:4]) == ("image/png", b"\x89PNG")
    histograms = (await console.get(f"/histograms.json?files={histogram},{image},{ids[0]},12345")).json()
    assert histograms == [{"edges": [1, 2, 3], "counts": [1, 1], "non_finite": 0}, None, None, None]
    assert (await console.get(f"/files/{table}/table.json")).json()["rows"] == [[["<b>", False]]]
    assert (await console.get(f"/files/{figure}/figure.json")).json()["data"][0]["y"] == [1, 2]
    assert (await console.get(f"/files/{image}/figure.json")).status_code == 422


async def test_each_api_sees_the_images_and_tables_of_the_other(console):
    async with console.md.execution("synod.run", context="e") as run:
        await run.log({"val/sample": np.eye(2)}, step=3)
        run.set_tags({"mlflow.loggedArtifacts": json.dumps([{"path": p, "type": "table"} for p in ("t.json", "../x")])})
    query = {"run_uuid": run.mlflow_id}
    for path in (f"{MLFLOW_IMAGE}.png", f"{MLFLOW_IMAGE}+compressed.webp", "t.json"):
        await console.post("/ajax-api/2.0/mlflow/upload-artifact", params=query | {"path": path}, content=b"uploaded")
    found = await panels(console, run.id)
    assert {name: runs[0]["steps"] for name, runs in found.items()} == {
        ("images", "val/sample"): [3, 7],
        ("tables", "t.json"): [None],
    }
    listing = await console.get("/api/2.0/mlflow/artifacts/list", params=query | {"path": "images"})
    thumbnail, original, *uploaded = (each["path"] for each in listing.json()["files"])
    assert (thumbnail, len(uploaded)) == (original.replace(".png", "+compressed.png"), 2)
    assert (await console.get("/get-artifact", params=query | {"path": thumbnail})).content.startswith(b"\x89PNG")

    async with console.md.resume(run.id, step=5, reopen=True):
        pass
    assert (await panels(console, run.id))["images", "val/sample"][0]["steps"] == [3]


async def test_a_figure_is_previewed_from_its_html_and_drawn_only_in_a_sandbox(console):
    async with console.md.execution("synod.run") as run:
        await run.log_artifact(FIGURE, "figure.html")
    page = await console.get(f"/runs/{run.id}/files?path=figure.html")
    assert ('id="figure"' in page.text, "newPlot" in page.text) == (True, False)
    figure = (await console.get(f"/files/{run.id}/figure.json?path=figure.html")).json()
    assert (figure["data"][0]["name"], figure["frames"]) == ('"</script>', [{"name": "first"}])
    policy = (await console.get("/figure-frame")).headers["content-security-policy"]
    assert policy.startswith("sandbox allow-scripts; default-src 'none';")


def test_a_damaged_figure_is_no_figure_or_a_whole_one():
    chance = random.Random(0)
    for name, text in (("a.html", FIGURE.to_html(include_plotlyjs=False)), ("a.json", FIGURE.to_json())):
        for _ in range(500):
            content, at = bytearray(text.encode()), chance.randrange(len(text))
            content[at : at + chance.randrange(40)] = chance.choice([b"", b"[", b"NaN", b"\xff", b"null,", b"[" * 9999])
            figure = parse_figure(name, bytes(content))
            assert figure is None or [type(part) for part in figure.values()] == [list, dict, list]


async def test_any_metric_can_be_the_x_axis(console):
    async with console.md.execution("synod.run") as run:
        for step in range(5):
            await run.log({"loss": 1.0} | ({"epoch": step * 10} if step % 2 else {}), step=step)
    for x, expected in (("epoch", [None, 10, 10, 30, 30]), ("loss", [1] * 5), ("missing", [None] * 5)):
        (plot,) = (await console.get(f"/curves.json?runs={run.id}&metric=loss&x={x}")).json()["plots"]
        assert plot["curves"][0]["x"] == expected
    assert (await console.get(f"/metric-names.json?runs={run.id}")).json() == ["epoch", "loss"]


async def test_a_long_metric_is_interpolated_as_an_x_axis(console):
    async with console.md.execution("synod.run") as run:
        pass
    await console.md.log_metrics(run.id, {"tokens": [(step, 2.0 * step) for step in range(40_000)]})
    await console.md.backend.merger.merge(run.id)
    async with console.app.state.curves.read(console.md, run.id, "tokens", await console.md.revision()) as curve:
        assert curve.buckets
        assert values_at(curve, [0, 12_345, 39_999, 50_000]) == [0, 24_690, 79_998, 79_998]
