"""The pages in a real browser, as a visitor uses them. Skipped where there is no Chromium or no Selenium."""

import asyncio

import pytest

from tests.integration.console.support import BROWSER_MARKS, populate, served

pytestmark = [*BROWSER_MARKS, pytest.mark.peers]


async def test_a_visitor_signs_in_browses_and_changes_only_what_the_token_allows(secured, browser):
    sample = await populate(secured, "write-secret")
    async with served(secured) as home:
        page = browser(home)

        await page.open("/runs")
        await page.type("input[name=token]", "read-secret\n")
        await page.wait("document.querySelectorAll('#rows tbody tr').length === 3", "the runs are listed")

        await page.type("#filter", "properties.rate > 0.05\n")
        await page.wait("document.querySelectorAll('#rows tbody tr').length === 2", "the filter holds")

        await page.open("/runs")
        for row in (1, 2, 3):
            await page.click(f"#rows tbody tr:nth-child({row}) input[name=runs]")
        await page.click("#compare")
        await page.wait("document.querySelector('#plots .plot')?.data?.length === 3", "three curves on one plot")

        await page.open(f"/lineage/{sample.models[0].id}")
        await page.click("g.node.execution")
        await page.wait("document.querySelector('g.node.root.execution') !== null", "the run is in the middle")

        await page.open(f"/runs/{sample.last.id}")
        await page.wait("document.querySelector('#plots .plot')?.dataset.points === '3'", "three points")
        await sample.md.log_metrics(sample.last, {"loss": [(3, 0.1)]})
        await page.wait("document.querySelector('#plots .plot')?.dataset.points === '4'", "the new point has come")

        model = f"/artifacts/{sample.models[0].id}"
        await page.open(model)
        await page.type("input[name=alias]", "production\n")
        await page.wait("document.querySelector('h1')?.textContent === 'Not allowed'", "a reader moves no alias")
        assert await sample.md.aliases() == {}

        await page.click("header form button")
        await page.wait("!!document.querySelector('input[name=token]')", "signed out")
        await page.open(model)
        await page.type("input[name=token]", "write-secret\n")
        await page.wait("document.querySelector('input[name=alias]') !== null", "signed in as a writer")
        await page.type("input[name=alias]", "production\n")
        await page.wait("document.querySelector('.alias')?.textContent === 'production'", "the alias is there")
        assert await sample.md.aliases() == {"production": sample.models[0].id}

        complaints = await asyncio.to_thread(page.driver.get_log, "browser")
        assert [each for each in complaints if "Content Security Policy" in each["message"]] == []
    await sample.md.store.close()
