"""A run's page: final values, metric search, and the file browser."""

import html
import json
import re
import sys

import pytest

from synod.console.pages import files
from synod.metadata.metrics.summaries import SummaryStore
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model.errors import StaleRevision

pytestmark = pytest.mark.heavy

SCRIPT = "<script>alert(1)</script>"


async def run_with(md, metrics):
    await md.define_type("Train", kind="execution")
    run = await md.put_execution("Train")
    await md.log_metrics(run, metrics)
    return run


def results(page):
    return dict(re.findall(r"<dt>([^<]*)</dt><dd><b>(.*?)</b>", page.text))


def plotted(page):
    return json.loads(html.unescape(re.search(r'data-metrics="(.*?)"', page.text)[1]))


async def test_a_single_value_is_a_number_and_not_a_plot(console):
    metrics = {"once": [(5, 0.5)], "flat": [(0, 1.0), (1, 1.0)], "no steps": [(0, 3.0), (0, 2.0)]}
    page = await console.get(f"/runs/{(await run_with(console.md, metrics)).id}")
    assert results(page) == {"flat": "1", "no steps": "2", "once": "0.5"}
    assert plotted(page) == ["flat", "no steps"]
    assert page.text.index("Duration") < page.text.index('id="results"') < page.text.index('id="plots"')


async def test_final_values_need_no_stored_summaries(console, monkeypatch):
    async def stale(*_):
        raise StaleRevision("layout 1", 0)

    run = await run_with(console.md, {"loss": [(0, 2.0), (1, 1.0)]})
    monkeypatch.setattr(SummaryStore, "with_summaries", stale)
    assert results(await console.get(f"/runs/{run.id}")) == {"loss": "1"}


async def test_an_earlier_revision_shows_the_values_and_curves_of_then(console):
    run = await run_with(console.md, {"loss": [(0, 3.0), (1, 2.0)]})
    revision = await console.md.revision()
    await console.md.log_metrics(run, {"loss": [(2, 1.0)]})
    page = await console.get(f"/runs/{run.id}?at={revision}")
    source = html.unescape(re.search(r'data-source="(.*?)"', page.text)[1])
    assert results(page) == {"loss": "2"}
    assert (await console.get(f"{source}&metric=loss")).json()["plots"][0]["curves"][0]["values"] == [3, 2]


async def test_each_of_3000_metrics_can_be_found_and_the_rest_is_counted(console):
    names = ["val_loss", *(f"grad/layer{number}/norm" for number in range(2999))]
    run = await run_with(console.md, {name: [(0, 1.0)] for name in names})
    page = await console.get(f"/runs/{run.id}")
    assert list(results(page)) == names[:24]
    assert re.search(r"Showing 1 to 24 of\s+3,000 metrics", page.text)
    page = await console.get(f"/runs/{run.id}?metric=NORM layer29")
    assert "110 that match, among 3,000 metrics" in page.text
    following = await console.get(html.unescape(re.search(r'rel="next" href="(.*?)"', page.text)[1]))
    assert next(iter(results(following))) == "grad/layer2913/norm"
    assert plotted(await console.get(f"/compare?runs={run.id}&metric=2998")) == ["grad/layer2998/norm"]


@pytest.fixture
async def logged(console, monkeypatch):
    """A run with files that MLflow's client uploaded, and one that was logged natively."""
    root = console.app.state.artifacts
    monkeypatch.setenv("SYNOD_ARTIFACTS", root.uri)
    await console.md.define_type("Train", kind="execution")
    async with console.md.execution("Train") as run:
        await run.log_artifact(b"native\ttext", "notes/native.txt")
    info = await MlflowStore(console.md, root.uri).runs.info(f"{run.id:032x}")
    contents = {"page.html": SCRIPT, "plots/a b#.svg": f"<svg>{SCRIPT}</svg>", "weights": "\0\1", "log": "aéé"}
    for name, content in contents.items():
        url = f"/api/2.0/mlflow-artifacts/artifacts/{root.path_of(info.artifact_uri)}/{name.replace('#', '%23')}"
        assert (await console.client.put(url, content=content)).status_code == 200
    return run.id


async def test_the_browser_lists_and_previews_native_and_uploaded_files(console, logged):
    listing = (await console.get(f"/runs/{logged}/files")).text
    assert re.findall(r"<span>(.*?)</span>", listing) == ["notes", "plots", "log", "page.html", "weights"]
    assert "native\ttext</pre>" in (await console.get(f"/runs/{logged}/files?path=notes/native.txt")).text
    assert "No preview" in (await console.get(f"/runs/{logged}/files?path=weights")).text
    assert "Not drawn: 5 logged files" in (await console.get(f"/lineage/{logged}")).text


@pytest.mark.parametrize("name", ["page.html", "plots/a b#.svg"])
async def test_uploaded_markup_is_never_part_of_a_page(console, logged, name):
    page = await console.get(f"/runs/{logged}/files", params={"path": name})
    assert SCRIPT not in page.text
    file = await console.get(html.unescape(re.search(r'href="([^"]*)">Download', page.text)[1]))
    assert SCRIPT in file.text
    assert file.headers["content-security-policy"].startswith("sandbox;")
    assert file.headers["content-disposition"].startswith("attachment")
    assert file.headers["x-content-type-options"] == "nosniff"


async def test_previews_and_listings_are_bounded(console, logged, monkeypatch):
    for name in ("TEXT_BYTES_MAX", "IMAGE_BYTES_MAX", "ENTRIES_PER_PAGE"):
        monkeypatch.setattr(files, name, 4)
    text = (await console.get(f"/runs/{logged}/files?path=log")).text
    assert "aé</pre>" in text
    assert "Showing the first 4 Bytes" in text
    assert "1 to 4 of 5" in text
    assert "too large" in (await console.get(f"/runs/{logged}/files", params={"path": "plots/a b#.svg"})).text


async def test_no_path_or_uri_leaves_the_artifact_root(console, logged, tmp_path):
    secret = tmp_path / "secret.txt"
    secret.write_text("outside the root")
    for path, status in (("../x", 400), ("%2e%2e/x", 400), (str(secret), 400), ("missing", 404)):
        for route in (f"/runs/{logged}/files", f"/files/{logged}"):
            assert (await console.get(route, params={"path": path})).status_code == status
    await console.md.define_type("Report")
    report = await console.md.put_artifact("Report", uri=secret.as_uri())
    assert "are not listed" in (await console.get(f"/artifacts/{report.id}/files")).text
    assert (await console.get(f"/files/{report.id}?path=secret.txt")).status_code == 404


@pytest.fixture
def root_console(console, monkeypatch, tmp_path):
    """A console that serves the files which runs log."""
    monkeypatch.setenv("SYNOD_ARTIFACTS", console.app.state.artifacts.uri)
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "spool"))
    return console


async def test_the_logs_show_the_output_and_the_traceback_as_text(root_console, capsys):
    console = root_console
    with pytest.raises(ValueError, match="script"):  # noqa: PT012
        async with console.md.execution("synod.run", capture_output=True) as run:
            sys.stdout.write(f"printed {SCRIPT}\n")
            raise ValueError(SCRIPT)
    logs, overview = [(await console.get(f"/runs/{run.id}{tab}")).text for tab in ("/logs", "")]
    assert f"printed {html.escape(SCRIPT)}" in logs
    for page in (logs, overview):
        assert page.count("Traceback (most recent call last)") == 1
        assert SCRIPT not in page
    assert "Traceback" not in (await console.get("/runs")).text
    assert (await console.get(f"/runs/{run.id}/logs?file=../other")).status_code == 404
    assert capsys.readouterr().out == f"printed {SCRIPT}\n"


async def test_numbers_in_names_are_listed_in_their_order(root_console):
    console, names = root_console, ["step-1", "Step-2", "step-10", "step-11"]
    async with console.md.execution("synod.run", params=dict.fromkeys(names, 0)) as run:
        for name in names:
            await run.log_artifact(b"", name)
    assert list(await console.md.files(run.id)) == names
    assert re.findall(r"<span>(.tep-\d+)", (await console.get(f"/runs/{run.id}/files")).text) == names
    assert re.findall(r'"row">(.tep-\d+)', (await console.get(f"/runs/{run.id}")).text) == names


async def test_unnamed_runs_are_labelled_by_the_parameters_that_differ(console):
    ids = []
    for name, rate, depth in [(None, 0.1, 2), (None, 0.1, SCRIPT[:8]), (None, 0.2, 2), ("base", 0.3, 2)]:
        params = {"opt": {"lr": rate}, "depth": depth, "seed": 1, "a_directory": f"out/{len(ids)}"}
        async with console.md.execution("synod.run", name=name, params=params) as run:
            await run.log(0, {"loss": 1.0})
        ids.append(str(run.id))
    (plot,) = (await console.get(f"/curves.json?runs={','.join(ids)}&metric=loss")).json()["plots"]
    labels = [curve["label"] for curve in plot["curves"]]
    expected = ["depth=2, lr=0.1", "depth=<script>, lr=0.1", "depth=2, lr=0.2", "base"]
    assert [re.sub(r"^#\d+ ", "", label) for label in labels] == expected
    for url in ("/runs", f"/compare?runs={','.join(ids)}"):
        page = (await console.get(url)).text
        assert all(f">{html.escape(label)}</a>" in page for label in labels)
