"""The pages of a run's attempts and forks."""

import html
import re

from tests.unit.console.pages.attempts_support import resumed_run
from tests.unit.console.tables.run_table_support import change


async def curves_of(console, page, query):
    source = html.unescape(re.search(r'id="plots".*?data-source="(.*?)"', page.text)[1])
    (plot,) = (await console.get(f"{source}&{query}")).json()["plots"]
    return [dict(zip(each.get("x", each["steps"]), each["values"], strict=True)) for each in plot["curves"]]


async def test_each_attempt_has_its_curves_and_parameters(console):
    run = await resumed_run(console.md)
    overview = await console.get(f"/runs/{run}")
    assert re.findall(r'attempt=(\d)"><b>.*?</b>\s*(.*?)</a>', overview.text) == [
        ("1", "failed"),
        ("2", "complete, from step 2"),
    ]
    page = await console.get(f"/runs/{run}?attempt=all")
    assert "<i>net" not in page.text
    assert re.findall(r'class="differs">.*?>(.*?)</tr>', page.text) == ["lr</th><td>0.1</td><td>0.01</td>"]
    assert await curves_of(console, page, "metric=loss") == [{0: 12, 1: 6, 2: 4, 3: 3}, {2: 2, 3: 1.5, 4: 1.2, 5: 1}]
    first = await console.get(f"/runs/{run}?attempt=1")
    assert "overflow" in first.text
    assert await curves_of(console, first, "metric=loss&x=epoch&zoom=2,3") == [{20: 4, 30: 3}]
    for url in (f"/runs/{run}?attempt=3", f"/runs/{run}?attempt=x", "/curves.json?attempt=1"):
        assert (await console.get(url)).status_code == 400


async def test_a_detached_attempt_is_a_fork_with_links_and_a_shared_beginning(console):
    run = await resumed_run(console.md)
    action = f"/change/{run}/detach-attempt"
    _, second = re.findall(r'value="(\d+@\d+)"', (await console.get(f"/runs/{run}?attempt=all")).text)
    assert (await change(console, action, attempt="2@1")).status_code == 409
    location = (await change(console, action, attempt=second)).headers["location"]
    page = await console.get(location)
    assert f'Forked from</dt><dd><a href="/runs/{run}"' in page.text
    assert f'href="{location}"' in (await console.get(f"/runs/{run}")).text
    assert await curves_of(console, page, "metric=loss") == [{2: 2, 3: 1.5, 4: 1.2, 5: 1}]
    comparison = await console.get(html.unescape(re.search(r'"(/compare.*?)"', page.text)[1]))
    for each in (page, comparison):
        assert await curves_of(console, each, "metric=loss&shared=1") == [{0: 12, 1: 6}]
    await console.md.delete(run)
    page = await console.get(location)
    assert "a run that is not in this store at step 2" in page.text
    assert await curves_of(console, page, "metric=loss&shared=1") == [{0: 12, 1: 6}]
