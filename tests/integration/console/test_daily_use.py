"""The run table, the run page, the file browser and the model registry in a real browser."""

import asyncio

import httpx
import pytest

from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import is_deleted
from tests.integration.console.support import BROWSER_MARKS, populate, served
from tests.support.space import contents, train

pytestmark = [*BROWSER_MARKS, pytest.mark.peers]

END_KEY = "\ue010"

ROWS = "document.querySelectorAll('#rows input[name=runs]').length"


@pytest.fixture
async def visit(tmp_path, secured, browser, monkeypatch):
    """Three runs, and as ``page`` a browser that is signed in to a console under a base path."""
    sample = await populate(secured, "write-secret")
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "artifacts"))
    async with served(secured, base_path="/synod") as home:
        page = sample.page = browser(f"{home}/synod")
        await page.open("/runs")
        await page.type("input[name=token]", "write-secret\n")
        await page.wait(f"{ROWS} === 3", "signed in")
        yield sample
        errors = [each["message"] for each in page.driver.get_log("browser") if each["level"] == "SEVERE"]
        assert [each for each in errors if "status of 401" not in each] == []
    await sample.md.store.close()


async def test_runs_are_selected_renamed_moved_deleted_and_restored(visit):
    page = visit.page
    await page.click("#rows input[name=runs]")
    await visit.md.put_execution("Train", name="late")
    await page.wait(f"{ROWS} === 4 && chosen.textContent === '1 selected'", "a refresh keeps the selection")
    await page.click("[data-action=rename]")
    await page.type(".dialog input[name^=name]", f"{END_KEY}-best\n")
    await page.wait("document.querySelector('#rows')?.innerText.includes('run-2-best')", "renamed")

    await page.click("[data-selects=table]")
    await page.click("[data-action=move]")
    await page.type(".dialog input[name=experiment]", "tuning\n")
    await page.wait("document.querySelector('#rows')?.innerText.match(/tuning/g)?.length === 4", "moved")

    await page.open("/runs?rows=2")
    await page.click("[data-selects=table]")
    await page.click("#every input")
    await page.click("[data-action=delete]")
    await page.wait("document.querySelector('h1')?.textContent === 'Delete 4 runs'", "all pages are selected")
    await page.click(".dialog button")
    await page.wait("document.querySelector('#rows .empty') !== null", "deleted")
    await page.click(".switch a:last-child")
    await page.wait(f"{ROWS} === 2", "the deleted runs are listed")
    assert is_deleted(await visit.md.get(visit.last))
    await page.click("[data-selects=table]")
    await page.click("[data-action=restore]")
    await page.click(".dialog button")
    await page.wait("document.querySelector('#rows')?.innerText.includes('run-0')", "two are left")
    assert not is_deleted(await visit.md.get(visit.last))


async def test_a_deleted_run_goes_permanently_after_a_preview_and_leaves_its_model(visit, tmp_path):
    page, run = visit.page, await train(visit.md, name="trial")
    await MlflowStore(visit.md, str(tmp_path / "artifacts")).runs.delete(run.id)
    await page.open("/runs?view=deleted")
    await page.click("#rows input[name=runs]")
    await page.wait("chosen.textContent === '1 selected'", "selected")
    await page.click("[data-action=purge]")
    await page.wait("document.querySelector('.dialog')?.innerText.includes('would remove 1 file')", "the model stays")
    await page.click("button[name=confirmed]")
    await page.wait("document.querySelector('.dialog')?.innerText.includes('removed 1 file')", "the result")
    await page.click(".dialog a")
    await page.wait("document.querySelector('#rows .empty') !== null", "no deleted run is left")
    assert contents(tmp_path / "artifacts") == [b"weights"]


async def test_groups_have_mean_curves_and_the_export_downloads(visit, tmp_path):
    page = visit.page
    await page.click("select[name=group] option[value=state]")
    mean = await page.wait("document.querySelector('#plots .plot')?.data?.at(-1).y", "a mean curve")
    assert mean[0] == pytest.approx((1 + 1 / 2 + 1 / 3) / 3)
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    await page.click("#export summary")
    await page.click("#export a")
    while not (tmp_path / "runs.csv").exists():  # noqa: ASYNC110 - the browser renames it when it is complete
        await asyncio.sleep(0.05)
    assert len((tmp_path / "runs.csv").read_text().splitlines()) == 4


async def test_metrics_stay_visible_on_a_phone(visit):
    page = visit.page
    await visit.md.update(visit.last, name="a-long-descriptive-name-of-a-training-run-with-warmup")
    await visit.md.log_metrics(visit.last, {"validation/accuracy": [(0, 0.912345)]})
    screen = {"width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": True}
    page.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
    for path in ("/models", f"/runs/{visit.last.id}", f"/runs/{visit.last.id}/files", "/runs"):
        await page.open(path)
        assert await page.evaluate("document.documentElement.scrollWidth") == 390, path
    edges = await page.evaluate("[...document.querySelectorAll('th.metric')].map(h => h.getBoundingClientRect().right)")
    assert len(edges) == 2
    assert max(edges) <= 390


async def test_first_metrics_appear_by_themselves_and_are_searched_while_typing(visit):
    page = visit.page
    run = await visit.md.put_execution("Train", name="fresh")
    await page.open(f"/runs/{run.id}")
    await page.type("#note", "unsaved")
    await page.click("h1")
    await visit.md.log_metrics(run, {f"layer{number}": [(0, 1.0), (1, 2.0)] for number in range(100)})
    await page.wait("document.querySelector('#plots .plot')?.dataset.points === '2'", "curves have come")
    await page.type("input[name=metric]", "layer77")
    await page.wait("plots.children.length === 1 && plots.innerText.includes('layer77')", "one curve is left")
    assert await page.evaluate("[location.search, note.value]") == ["?metric=layer77", "unsaved"]
    assert await page.evaluate("plots.getBoundingClientRect().top") < 500


async def test_uploaded_svg_and_html_are_shown_but_never_run(visit):
    page = visit.page
    script = "<script>localStorage.ran = 1</script>"
    image = f'<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9">{script}</svg>'
    async with visit.md.execution("Train") as run:
        await run.log_artifact(image.encode(), "figure.svg")
        await run.log_artifact(script.encode(), "report.html")
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "deny"})
    await page.open(f"/runs/{run.id}/files")
    await page.click(".files li:first-child a")
    await page.wait("document.querySelector('#preview img')?.naturalWidth === 9", "the image is shown")
    await page.click(".files li:last-child a")
    await page.wait(f"document.querySelector('#preview pre')?.textContent === {script!r}", "the source is shown")
    for name in ("figure.svg", "report.html"):
        await page.open(f"/files/{run.id}?path={name}")
    await page.open("/runs")
    assert await page.evaluate("localStorage.ran") is None
    async with httpx.AsyncClient(trust_env=False) as stranger:
        for path in (f"/files/{run.id}?path=report.html", f"/runs/{run.id}/files", "/runs.csv", "/models"):
            assert (await stranger.get(page.home + path)).status_code == 401


async def test_a_link_that_mlflows_client_prints_leads_to_the_run(visit):
    await visit.page.open(f"/#/experiments/0/runs/{visit.last.id:032x}")
    await visit.page.wait(f"location.pathname === '/synod/runs/{visit.last.id}'", "the run's page")


async def test_a_model_version_gets_a_stage_and_an_alias(visit):
    page = visit.page
    version = await visit.md.publish(await visit.md.draft("model", "ranker"))
    await page.open("/models")
    await page.click("#models th a")
    await page.type("input.add", "champion\n")
    await page.wait("document.querySelector('.chip')?.innerText.includes('@champion')", "the alias is there")
    await page.click("select[name=stage] option:nth-child(3)")
    await page.click(".stage-form button")
    await page.wait("document.querySelector('select.production') !== null", "the stage is set")
    assert await visit.md.aliases() == {"ranker@champion": version.id}
