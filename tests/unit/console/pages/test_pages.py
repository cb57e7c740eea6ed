"""The content of the console's pages, and the escaping of user text."""

import html
import json
import math
import re
from urllib.parse import quote, urljoin

import pytest

from tests.unit.console.pages.pages_support import experiment, names_in

ODD = "<script>alert(1)</script> [x](y) \"'& \u202e🚀"


async def test_an_empty_store_has_pages_that_say_so(console):
    for path in ("/runs", "/artifacts", "/experiments", "/models", "/versions", "/audit", "/cluster", "/compare"):
        page = await console.get(path)
        assert page.status_code == 200, path
        assert "<main" in page.text


async def test_the_table_filters_and_sorts_as_find_does(console):
    await experiment(console.md)
    assert names_in(await console.get("/runs")) == ["run-1", "run-0"]
    assert names_in(await console.get("/runs?type=Train&filter=properties.lr > 0.05")) == ["run-0"]
    assert names_in(await console.get("/artifacts?type=Model&order=properties.acc")) == ["model-0", "model-1"]
    assert names_in(await console.get("/artifacts?filter=context = 'exp7'")) == ["model-1", "model-0"]


async def test_the_run_table_shows_final_metrics_and_tags(console):
    _, runs, _ = await experiment(console.md)
    await console.md.tag(runs[0], {"stage": "<first>"})
    page = await console.get("/runs?type=Train&filter=metrics.loss < 2&order=metrics.loss.min")
    assert names_in(page) == ["run-1", "run-0"]
    assert re.findall(r"<td[^>]*>\s*(0\.5|1)\s*</td>", page.text) == ["0.5", "1"]
    assert "&lt;first&gt;" in page.text
    best = await console.get("/runs?column=metrics.loss.min_step&column=tags.stage")
    assert names_in(best) == ["run-1", "run-0"]


async def test_runs_are_filtered_and_sorted_by_metric(console):
    await experiment(console.md)
    page = await console.get("/runs?type=Train&filter=metrics.loss < 0.6&order=metrics.loss")
    assert names_in(page) == ["run-1"]
    assert '<td class="number" title="0.5">0.5</td>' in page.text


async def test_a_syntax_error_in_a_filter_is_marked_at_its_position(console):
    await experiment(console.md)
    page = await console.get("/runs?type=Train&filter=properties.lr >> 0.05")
    assert page.status_code == 400
    (place,) = re.findall(r'<pre class="place">(.*?)</pre>', page.text, re.DOTALL)
    source, mark = html.unescape(place).split("\n")
    assert source == "properties.lr >> 0.05"
    assert mark.index("^") == source.index(">> ") + 1
    assert 'value="properties.lr &gt;&gt; 0.05"' in page.text


async def test_an_unknown_property_is_named(console):
    await experiment(console.md)
    page = await console.get("/runs?type=Train&filter=properties.rate > 1")
    assert "no property &#39;rate&#39;" in page.text


async def test_pagination_lists_every_row_once(console):
    await console.md.define_type("Train", kind="execution")
    for number in range(7):
        await console.md.put_execution("Train", name=f"r{number}")
    found, address = [], "/runs?rows=3"
    while address:
        page = await console.get(address)
        found += names_in(page)
        following = re.search(r'rel="next" href="(.*?)"', page.text)
        address = html.unescape(following[1]) if following else None
    assert found == [f"r{number}" for number in reversed(range(7))]


async def test_a_run_page_shows_inputs_outputs_and_metrics(console):
    data, runs, _ = await experiment(console.md)
    page = (await console.get(f"/runs/{runs[0].id}")).text
    assert f'href="/artifacts/{data.id}"' in page
    assert "as train" in page
    assert "model-0" in page
    assert "exp7" in page
    assert "loss" in page


async def test_the_url_of_another_kind_redirects(console):
    data, _, _ = await experiment(console.md)
    answer = await console.get(f"/runs/{data.id}")
    assert answer.headers["location"] == f"/artifacts/{data.id}"


async def test_runs_are_compared_with_what_differs_first(console):
    _, runs, _ = await experiment(console.md)
    page = (await console.get(f"/compare?runs={runs[0].id}&runs={runs[1].id}")).text
    assert re.search(r'class="differs"><th scope="row">lr', page)


async def test_lineage_is_a_graph_of_links(console):
    data, _, models = await experiment(console.md)
    page = (await console.get(f"/lineage/{models[0].id}")).text
    assert f'href="/lineage/{data.id}"' in page
    assert page.count('<g class="node') == 3


async def test_text_of_users_stays_text_on_every_page(console):
    md = console.md
    await md.define_type("T" + ODD, kind="execution", properties={"p" + ODD: str})
    await md.define_type("M" + ODD)
    async with md.execution("T" + ODD, name="n" + ODD, context="c" + ODD, properties={"p" + ODD: ODD}) as run:
        await run.log(0, {"m" + ODD: 1.0})
        made = run.output("M" + ODD, name="o" + ODD, uri="u" + ODD)
    await md.alias("a" + ODD, made.artifact)
    version = await md.publish(await md.draft("dataset", "d" + ODD))
    model = await md.publish(await md.draft("model", "m" + ODD))
    await md.tag(model, {"synod.description": ODD, "synod.stage": ODD, ODD: ODD})
    await md.alias(f"m{ODD}@{ODD}", model)
    await md.log_params(run.id, {"q": ODD})
    (context,) = await md.contexts_of(run.id)
    paths = [
        "/runs", "/artifacts", "/experiments", "/versions", "/audit", f"/runs/{run.id}", f"/compare?runs={run.id}",
        f"/artifacts/{made.artifact.id}", f"/lineage/{made.artifact.id}", f"/experiments/{context.id}",
        f"/artifacts/{version.id}", "/models", f"/models/m{quote(ODD)}", f"/artifacts/{model.id}",
        f"/artifacts/{made.artifact.id}/files", "/runs?group=params.q", f"/runs/{run.id}?metric={quote(ODD)}",
    ]  # fmt: skip
    for path in paths:
        page = await console.get(path)
        assert page.status_code == 200, path
        assert "<script>alert" not in page.text, path
        assert "alert(1)" in page.text, path
        assert "\u202e" not in re.sub(r'(value|href|data-metrics)="[^"]*"|<textarea[^<]*', "", page.text), path


async def test_a_failed_run_shows_its_error(console):
    await console.md.define_type("Train", kind="execution")
    with pytest.raises(RuntimeError):
        async with console.md.execution("Train") as run:
            raise RuntimeError("<b>no memory</b>\n\u202eleft")
    assert "RuntimeError: &lt;b&gt;no memory&lt;/b&gt;\n\\u202eleft" in (await console.get(f"/runs/{run.id}")).text


@pytest.mark.heavy
@pytest.mark.parametrize("name", ["..", ".", "a/../b", "two\nlines", "a/b", "a?b#c", "100%", "/first", "last/"])
async def test_an_asset_with_any_name_has_a_versions_page(console, name):
    await console.md.publish(await console.md.draft("dataset", name, uri="s3://where"))
    (link,) = re.findall(r'<th scope="row"><a href="([^"]*)">', (await console.get("/versions")).text)
    page = await console.get(urljoin("http://127.0.0.1:8400/versions", html.unescape(link)))
    assert page.status_code == 200
    assert "s3://where" in page.text


async def test_non_finite_metrics_keep_the_comparison_valid_json(console):
    await console.md.define_type("Train", kind="execution")
    runs = []
    for loss in (math.nan, math.inf, 0.5):
        async with console.md.execution("Train", custom={"lr": loss}) as run:
            await run.log(1, {"loss": loss, "acc": 0.5})
        runs.append(run.id)
    page = await console.get(f"/compare?runs={','.join(map(str, runs))}")
    (axes,) = re.findall(r'id="axes">(.*?)</script>', page.text)
    columns = {each["name"]: each["values"] for each in json.loads(axes, parse_constant=pytest.fail)["columns"]}
    assert columns == {"lr": [None, None, 0.5], "loss": [None, None, 0.5], "acc": [0.5, 0.5, 0.5]}


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/runs/99", 404),
        ("/runs?rows=0", 400),
        ("/runs?rows=9999999", 400),
        ("/runs?page=nonsense", 409),
        ("/compare?runs=x", 400),
        ("/compare?runs=5", 404),
        ("/curves.json?runs=1&smoothing=2", 400),
        ("/lineage/1?hops=0", 400),
        ("/lineage/1?direction=sideways", 400),
        ("/versions/none", 404),
        ("/models/none", 404),
        ("/runs?view=all", 400),
        ("/runs?group=nonsense", 400),
        ("/runs?experiment=77", 404),
        ("/means.json?metric=loss", 409),
        ("/runs.csv?filter=(", 409),
        ("/runs.csv?column=nonsense", 409),
        ("/files/99?path=a", 404),
        ("/live.json?after=x", 400),
        ("/mlflow-link?experiment=5", 404),
        ("/mlflow-link?run=none", 404),
        ("/nowhere", 404),
        ("/runs?at=99999999", 409),
    ],
)
async def test_invalid_requests_get_an_error_page(console, path, status):
    answer = await console.get(path)
    assert answer.status_code == status
    assert "Traceback" not in answer.text
