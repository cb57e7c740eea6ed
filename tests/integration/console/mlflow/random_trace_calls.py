"""Seeded random calls about traces, for the differential test."""

import random
from typing import NamedTuple

from tests.support.traces import V2, V3, export_request, feedback, location, span, summary, trace_id

FILTERS = [
    *("", "status = 'ERROR'", "trace.status != 'OK'", "name = 'a'", "name IN ('a', 'b')", "name LIKE '%b'"),
    *("timestamp > 5000", "timestamp_ms <= 4000", "execution_time > 10", "end_time_ms < 6000"),
    *("tag.myKey = 'a'", "tags.myKey != 'a'", "tag.myKey IS NULL", "tag.myKey ILIKE 'B'", "tag.myKey RLIKE '^[ab]'"),
    *("metadata.userKey = 'b'", "request_metadata.userKey IS NOT NULL", "metadata.`mlflow.trace.session` = 'a'"),
    *("run_id = '<tracerun>'", "prompt = 'a/1'", "client_request_id = 'a'", f"request_id = '{trace_id(2)}'"),
    *("feedback.a = 'true'", "feedback.b > 1", "feedback.a = 'yes'", "feedback.b IS NULL", "expectation.a IS NOT NULL"),
    *("span.name = 'span2'", "span.type = 'CHAT_MODEL'", "span.status = 'ERROR'", "trace.text LIKE '%needle%'"),
    *("span.attributes.note LIKE '%needle%'", "nothing = 'a'", "prompt = 'a'", "span.colour = 'a'"),
]
ORDERS = ["timestamp ASC", "execution_time DESC", "status", "name DESC", "tag.myKey", "request_id DESC"]
METRICS = [
    ("TRACES", "trace_count", [], []),
    ("TRACES", "trace_count", ["trace_status", "trace_name"], ["trace.tag.myKey = 'a'"]),
    ("TRACES", "session_count", [], []),
    ("TRACES", "latency", ["trace_name"], ["trace.status = 'OK'"]),
    ("TRACES", "total_tokens", [], []),
    ("SPANS", "span_count", ["span_type", "span_status"], []),
    ("SPANS", "latency", ["span_name"], ["span.type = 'CHAT_MODEL'"]),
    ("ASSESSMENTS", "assessment_count", ["assessment_name", "assessment_value"], []),
    ("ASSESSMENTS", "assessment_value", ["assessment_name"], ["assessment.type = 'feedback'"]),
    ("TRACES", "nothing", [], []),
]


class Call(NamedTuple):
    method: str
    path: str
    request: dict
    creates: str = ""


def trace_calls(seed, traces):
    """Yield calls that log traces in the default experiment, and read, change and delete them in between."""
    rng = random.Random(seed)
    yield Call("POST", "runs/create", {"experiment_id": "0", "run_name": "r", "start_time": 1}, "<tracerun>")
    for number in range(1, traces + 1):
        yield from _log(rng, trace_id(number))
        yield from _change(rng, trace_id(rng.randint(1, number)), number)
        yield from rng.sample(list(_read(trace_id(rng.randint(1, number + 1)))), 3)
    for source in FILTERS + [" AND ".join(rng.sample(FILTERS[1:], 2)) for _ in range(traces)]:
        fields = {"filter": source, "order_by": rng.sample(ORDERS, rng.randrange(3)), "max_results": rng.randint(3, 9)}
        yield Call("POST", V3 + "traces/search", {"locations": [location("0")], **fields})
    for view, name, dimensions, filters in METRICS:
        kinds = [{"aggregation_type": "AVG"}, {"aggregation_type": "PERCENTILE", "percentile_value": 50}]
        request = {"experiment_ids": ["0"], "view_type": view, "metric_name": name, "filters": filters}
        request |= {"aggregations": [{"aggregation_type": "COUNT"}] if name.endswith("count") else kinds}
        for period in ({}, {"time_interval_seconds": 4, "start_time_ms": 2000, "end_time_ms": 8500}):
            yield Call("POST", V3 + "traces/metrics", request | period | {"dimensions": dimensions})
    filters = {"filter_string1": "status = 'OK'", "filter_string2": "timestamp > 3000"}
    yield Call("POST", V3 + "traces/calculate-filter-correlation", {"experiment_ids": ["0"], **filters})
    for selection in ({}, {"request_ids": [trace_id(1), trace_id(999)]}, {"max_timestamp_millis": 4000}):
        yield Call("POST", V2 + "traces/delete-traces", {"experiment_id": "0", **selection})
        yield Call("GET", V2 + "traces", {"experiment_ids": ["0"]})


def _log(rng, identity):
    time_ms, word = 1000 * rng.randint(1, 9), lambda: rng.choice("abc")
    choices = [
        {"note": "a needle", "ratio": 0.5, "mlflow.spanType": "TOOL"},
        {"gen_ai.operation.name": "chat", "gen_ai.usage.input_tokens": 3, "gen_ai.usage.output_tokens": 4},
        {"mlflow.spanInputs": '{"camelCase": [1, null]}', "mlflow.spanOutputs": '"12"', "session.id": word()},
    ]
    events = [{"name": "retry", "timeUnixNano": 7, "attributes": [{"key": "n", "value": {"intValue": 1}}]}]
    spans = [
        span(
            identity,
            number,
            time_ms,
            rng.choice(choices),
            status={"code": rng.randrange(3)},
            events=events[number - 1 :],
        )
        for number in range(1, 5)
    ]
    parts = (spans[:1], spans[1:3], spans[3:])
    calls = [Call("POST", "/v1/traces", export_request(*part, resource={"host": "h"})) for part in parts]
    if rng.random() < 0.7:
        fields = {"tags": {"mlflow.traceName": word(), "myKey": word()}, "trace_metadata": {"userKey": word()}}
        fields |= {"state": rng.choice(["OK", "ERROR"]), "execution_duration": rng.choice(["0.007s", "2s"])}
        calls.append(Call("POST", V3 + "traces", summary(identity, "0", time_ms, client_request_id=word(), **fields)))
    yield from rng.sample(calls, len(calls))
    yield rng.choice(calls)


def _change(rng, identity, number):
    path, first, second = f"{V3}traces/{identity}/assessments", f"a-{number}", f"a-{number}-b"
    name, value = rng.choice("ab"), rng.choice([True, "yes", 2.5, 0.5])
    assessment = feedback(name, value, assessment_id=first, trace_id=identity, metadata={"byWhom": "a"}, valid=True)
    if rng.random() < 0.3:
        assessment["expectation"] = assessment.pop("feedback")
    yield Call("POST", path, {"assessment": assessment})
    override = feedback(name, 1.5, assessment_id=second, trace_id=identity, overrides=first, valid=True)
    update = {
        "assessment": feedback("b", "no", metadata={"more": "b"}),
        "update_mask": "feedback,assessmentName,metadata",
    }
    calls = [
        Call("POST", path, {"assessment": override}),
        Call("PATCH", f"{path}/{first}", update),
        Call("DELETE", f"{path}/{second}", {}),
        Call("GET", f"{path}/{rng.choice([first, second])}", {}),
        Call("PATCH", f"{V2}traces/{identity}/tags", {"key": "myKey", "value": name}),
        Call("DELETE", f"{V2}traces/{identity}/tags", {"key": "myKey"}),
        Call(
            "POST", V2 + "traces/link-to-run", {"trace_ids": [identity, trace_id(number + 1)], "run_id": "<tracerun>"}
        ),
        Call(
            "POST",
            V2 + "traces/link-prompts",
            {"trace_id": identity, "prompt_versions": [{"name": name, "version": "1"}]},
        ),
    ]
    yield from rng.sample(calls, 4)


def _read(identity):
    yield Call("GET", f"{V3}traces/{identity}", {})
    yield Call("GET", f"{V2}traces/{identity}/info", {})
    yield Call("GET", V3 + "traces/get", {"trace_id": identity, "allow_partial": True})
    yield Call("GET", V3 + "traces/batchGet", {"trace_ids": [identity]})
    yield Call("POST", V3 + "traces/batchGetInfos", {"trace_ids": [identity]})
    yield Call("GET", "/ajax-api/3.0/mlflow/get-trace-artifact", {"request_id": identity})
