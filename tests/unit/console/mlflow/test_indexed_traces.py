"""Searches and charts of traces in the derived index: what they answer after changes, and what they read."""

import asyncio
import base64
import json
import random
import re
import sys
from collections import Counter

import pytest

from synod.metadata.mlflow.api.filters import parse_filter
from synod.metadata.mlflow.api.traces import span_index, trigrams
from synod.metadata.mlflow.api.traces.conventions import span_field
from synod.metadata.mlflow.api.traces.query import GRAMMAR, SPAN_LABELS, TraceFilter, span_content, span_value
from synod.metadata.query.like import compile_like, literal_parts
from synod.metadata.traces.model import Trace, TraceInfo
from synod.metadata.traces.records import TraceTable
from synod.metadata.traces.store import open_traces
from tests.support.index_faults import stalled
from tests.support.mlflow_routes import FILES
from tests.support.traces import V3, count_file_reads, feedback, read_traces, span, trace_id
from tests.unit.console.mlflow.traces_support import ONE, TWO, site

__all__ = ["site"]

WORDS = ["Straße", "İSTANBUL", "istanbul", "50%_off", 'say "hi"', "a\\b", "日本語です", "x", "nul\0byte", "\u212aelvin"]


async def count(client, view="SPANS", **fields):
    """Return the count of each group of a chart."""
    request = {"experiment_ids": [client.experiment], "view_type": view, "metric_name": f"{view.lower()[:-1]}_count"}
    answer = await client.post("traces/metrics", request | {"aggregations": [{"aggregation_type": "COUNT"}]} | fields)
    return {
        tuple(each.get("dimensions", {}).values()): each["values"]["COUNT"] for each in answer.get("data_points", [])
    }


def passes(one, checks):
    return all(
        test(span_field(one, field.key) if field.key in SPAN_LABELS else span_value(span_content(one), field))
        for field, test, _ in checks
    )


def random_filter(rng):
    word = rng.choice(WORDS)
    return rng.choice(
        [
            f"trace.text LIKE '%{word}%'",
            f"trace.text ILIKE '%{word.upper()[:-1]}_%'",
            f"span.attributes.text = '{word}' AND span.name != 'span2'",
            f"span.attributes.text ILIKE '{word.lower()}' AND timestamp > 1002",
            f"span.name = '{word}'",
            "span.attributes.text RLIKE '^S' AND tag.k IS NULL",
            "span.attributes.text LIKE '50\\%\\_%'",
            "feedback.stars > 2",
            "tag.k != 'a' AND execution_time > 1",
        ]
    )


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("seed", "mode"),
    [
        (0, "usual"),
        *(
            pytest.param(seed, mode, marks=pytest.mark.slow)
            for seed, mode in enumerate(["usual", "usual", "lazy", "without trigrams"], start=1)
        ),
    ],
)
async def test_the_index_answers_as_the_records_and_files_do(site, monkeypatch, seed, mode):
    if mode == "lazy":
        monkeypatch.setattr(span_index, "UNREAD_MAX", 0)
    elif mode == "without trigrams":
        monkeypatch.setattr(trigrams, "table_definition", lambda: None)
    rng, writer, reader, found = random.Random(seed), site.near, site.other, 0
    for _ in range(40 if seed else 6):
        identity, time_ms = trace_id(rng.randrange(1, 7)), rng.randrange(1000, 1006)
        for _ in range(3):
            fields = {"name": rng.choice(WORDS)} if rng.random() < 0.3 else {}
            sent = span(
                trace_id(rng.randrange(1, 7)), rng.randrange(1, 4), time_ms, {"text": rng.choice(WORDS)}, **fields
            )
            (await writer.export(sent)).raise_for_status()
        if rng.random() < 0.3:
            await writer.post("traces/delete-traces", {"experiment_id": site.experiment, "request_ids": [identity]})
        else:
            tags, stars = rng.choice([{}, {"k": "a"}, {"k": "b"}]), feedback("stars", rng.choice([1, 5, 10**30]))
            await writer.start(identity, time_ms, tags=tags, assessments=[stars])
        traces = [each async for _, each in read_traces(await open_traces(site.md.backend), await site.md.revision())]
        for source in (random_filter(rng) for _ in range(3)):
            wanted = TraceFilter(parse_filter(source, GRAMMAR))
            expected = [
                (trace.info.time_ms, trace.info.trace_id)
                for trace in traces
                if wanted.matches(trace.info)
                and (not wanted.span_checks or any(passes(each, wanted.span_checks) for each in trace.spans))
            ]
            order_by = ["experiment_id", "timestamp"]
            assert await reader.search(source, order_by=order_by, max_results=2) == [
                each for _, each in sorted(expected)
            ], source
            found += len(expected)
        names = Counter((each.name,) for trace in traces if trace.info.time_ms >= 1002 for each in trace.spans)
        assert await count(reader, dimensions=["span_name"], start_time_ms=1002) == names
        texts = [each.attribute("text") for trace in traces for each in trace.spans if each.name != "span1"]
        filters = ["span.attributes.text = 'Straße'", "span.name != 'span1'"]
        assert await count(reader, filters=filters) == {(): texts.count("Straße")}
        tagged = [trace for trace in traces if trace.info.tags.get("k") == "a"]
        assert await count(reader, "TRACES", filters=["trace.tag.k = 'a'"]) == {(): len(tagged)}
        assessed = sum(len(trace.info.assessments) for trace in traces)
        assert await count(reader, "ASSESSMENTS", filters=["assessment.type = 'feedback'"]) == {(): assessed}
    assert found > 5


async def test_each_span_file_is_read_once(site, monkeypatch):
    async def look():
        return await count(site.other), await site.other.search("trace.text LIKE '%needle%'")

    await site.other.export(span(ONE), span(TWO))
    reads = count_file_reads(monkeypatch)
    assert await asyncio.gather(look(), look()) == [({(): 2}, [])] * 2
    await site.near.export(span(ONE, 2, attributes={"text": "a needle"}))
    await site.near.start(TWO, tags={"k": "v"})
    assert await look() == ({(): 3}, [ONE])
    assert len(set(reads)) == len(reads) == 3
    assert (await site.md.gc(keep_traces_s=1)).traces == 2
    assert await look() == ({(): 0}, [])


async def test_an_uploaded_file_of_spans_is_seen_at_once_and_read_once(site, monkeypatch):
    await site.other.export(span(TWO), span(TWO, 2, name="outdated"))
    content = (await site.http.get(V3 + "get-trace-artifact", params={"request_id": TWO})).content
    info = await site.other.start(ONE, trace_metadata={"mlflow.trace.sizeStats": '{"num_spans": 2}'})
    await site.other.export(span(ONE, 2))
    assert await site.other.search("span.name = 'span1'") == [TWO]
    directory = info["tags"]["mlflow.artifactLocation"].removeprefix("mlflow-artifacts:")
    await site.near.http.put(f"{FILES}{directory}/traces.json", content=content)
    reads = count_file_reads(monkeypatch)
    assert await site.other.search("span.name = 'span1'") == [ONE, TWO]
    assert (await site.other.search("span.name = 'outdated'"), len(reads)) == ([TWO], 1)


async def test_a_replaced_file_of_spans_is_indexed_again(site):
    await site.other.export(span(TWO))
    content = (await site.http.get(V3 + "get-trace-artifact", params={"request_id": TWO})).content
    for trace in (ONE, trace_id(3)):
        directory = (await site.other.start(trace))["tags"]["mlflow.artifactLocation"].removeprefix("mlflow-artifacts:")
        spans = json.loads(content)["spans"]
        if trace == ONE:  # the spans of the other file do not say which trace they belong to
            spans[0]["trace_id"] = base64.b64encode(bytes.fromhex(ONE.removeprefix("tr-"))).decode()
        for name in ("old", f"new-{trace}"):
            await site.near.http.put(f"{FILES}{directory}/traces.json", json={"spans": [spans[0] | {"name": name}]})
            assert await site.other.search(f"span.name = '{name}'") == [trace]
        assert await site.other.search("span.name = 'old'") == []


async def test_a_file_of_spans_that_an_import_replaces_is_indexed_again(site):
    await site.other.export(span(TWO))
    (uploaded,) = (await site.http.get(V3 + "get-trace-artifact", params={"request_id": TWO})).json()["spans"]
    traces = await open_traces(site.md.backend, site.root)
    for name, changes in [("old", 1), ("new", 1), ("new", 0)]:
        files = {"traces.json": json.dumps({"spans": [uploaded | {"name": name}]}).encode()}
        trace = Trace(TraceInfo(trace_id=ONE, time_ms=1), [], files)
        written = await traces.write_all(int(site.experiment), [trace])
        assert (await site.other.search(f"span.name = '{name}'"), written) == ([ONE], changes)


async def test_a_first_search_of_spans_stops_reading_when_its_page_is_full(site, monkeypatch):
    monkeypatch.setattr(span_index, "UNREAD_MAX", 10)
    await site.other.export(*(span(trace_id(number), 1, number) for number in range(1, 31)))
    reads = count_file_reads(monkeypatch)
    request = {"experiment_ids": [site.experiment], "filter": "span.name = 'span1'", "max_results": 1}
    assert len((await site.other.post("traces/search", request))["traces"]) == 1
    assert len(reads) < 10


@pytest.mark.parametrize("few", [pytest.param(15, marks=pytest.mark.heavy), pytest.param(150, marks=pytest.mark.slow)])
async def test_ten_times_the_traces_cost_a_search_no_more(site, monkeypatch, few):
    async def look():
        selective = [await site.near.search(each) for each in ("trace.text LIKE '%question7x%'", "tag.k LIKE 'a%'")]
        return selective, await count(site.near), await count(site.near, "TRACES")

    costs, reads, tested, failing = [], count_file_reads(monkeypatch), [], span_index._failing
    monkeypatch.setattr(span_index, "_failing", lambda rows, checks: tested.extend(rows) or failing(rows, checks))
    monkeypatch.setattr("synod.metadata.mlflow.api.traces.search.FILTERED_PAGE_MIN", 1)
    search = site.near.search
    site.near.search = lambda source: search(source, max_results=3)
    for numbers in (range(1, few), range(few, 10 * few)):
        await site.other.export(*(span(trace_id(n), 1, n, {"text": f"question{n}x"}) for n in numbers))
        await look()
        await site.other.export(span(trace_id(7), numbers.stop, 7))
        del reads[:], tested[:]
        with site.meter.measure() as cost:
            selective, _, traces = await look()
        assert (selective, traces, cost.rounds) == ([[trace_id(7)], []], {(): numbers[-1]}, 4)
        narrowed = len(tested) if trigrams.table_definition() else 0  # before SQLite 3.34, every span is tested
        costs.append((cost.records, cost.requests, len(reads), narrowed))
    assert all(large <= 2 * small for small, large in zip(*costs, strict=True)), costs
    assert costs[1][2] == 1


async def test_a_search_waits_for_no_page_of_another(site):
    await site.other.export(span(ONE, 1, 1, {"text": "question"}))
    source = "trace.text LIKE '%question%'"
    await site.other.search(source)
    async with stalled(site.other.search(source), TraceTable, "fetch") as first:
        assert await site.other.search(source) == [ONE]
    assert first.result() == [ONE]


def test_the_literal_parts_of_a_pattern_are_in_all_its_matches():
    rng, matched = random.Random(1), 0
    for _ in range(5000):
        pattern, text = ("".join(rng.choices("a%_\\\n", k=rng.randrange(6))) for _ in range(2))
        if compile_like(pattern).fullmatch(text):
            matched += 1
            assert all(part in text for part in literal_parts(pattern)), (pattern, text)
    assert matched > 200


@pytest.mark.heavy
def test_letters_that_ilike_equates_have_the_same_trigrams():
    cased = "".join(each for each in map(chr, range(sys.maxunicode + 1)) if each.lower() != each.upper())
    for letter in cased:
        assert len({trigrams.to_words([each]) for each in re.findall(letter, cased, re.IGNORECASE)}) == 1, letter
