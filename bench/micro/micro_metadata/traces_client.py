"""The client of ``traces`` and ``lookups``. It runs in MLflow's environment, and imports nothing from this project.

Each line of its input is a request in JSON, which it answers with the times of the calls.
"""

from __future__ import annotations

import importlib
import json
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

BATCH_TRACES = 100
TEXT = "the quick brown fox jumps over the lazy dog " * 10


def export_request(first: int) -> bytes:
    """Return an OTLP request with traces of three spans, which depend only on their numbers."""
    service = importlib.import_module("opentelemetry.proto.collector.trace.v1.trace_service_pb2")
    request = service.ExportTraceServiceRequest()
    spans = request.resource_spans.add().scope_spans.add().spans
    for number in range(first, first + BATCH_TRACES):
        rng, start_ns = random.Random(number), (1_700_000_000 + number) * 10**9
        trace_id, end_ns = rng.randbytes(16), start_ns + rng.randrange(10**10)
        values = {
            "input.value": f"question{number}x {TEXT}",
            "output.value": TEXT,
            "mlflow.traceTag.user": f"u{number % 50}",
        }
        for depth in (1, 2, 3):
            span = spans.add(trace_id=trace_id, span_id=depth.to_bytes(8), name=f"step{depth}")
            span.parent_span_id = (depth - 1).to_bytes(8) if depth > 1 else b""
            span.start_time_unix_nano, span.end_time_unix_nano = start_ns, end_ns
            for key, value in values.items():
                span.attributes.add(key=key).value.string_value = value
    return bytes(request.SerializeToString())


def values_of(document: Any, key: str) -> list[Any]:
    """Return the values that a key has anywhere in a JSON document."""
    if isinstance(document, list):
        return [value for item in document for value in values_of(item, key)]
    if isinstance(document, dict):
        return [document[key]] if key in document else values_of(list(document.values()), key)
    return []


def main() -> None:
    os.environ["MLFLOW_ENABLE_ASYNC_TRACE_LOGGING"] = "false"  # flushing its queue waits for a poll of one second
    mlflow, session = importlib.import_module("mlflow"), importlib.import_module("requests").Session()
    exported = Counter[str]()

    def trace() -> None:
        with mlflow.start_span("answer") as root, mlflow.start_span("retrieve"), mlflow.start_span("generate") as leaf:
            for span in (root, leaf):
                span.set_inputs(TEXT)
                span.set_outputs(TEXT)

    def prepare(url: str, call: str, arguments: dict[str, Any]) -> Callable[[], Any]:
        if call == "export":
            while exported[url] < arguments.get("stored", 0):
                prepare(url, call, {})()
            body = export_request(exported[url])
            exported[url] += BATCH_TRACES
            headers = {"content-type": "application/x-protobuf", "x-mlflow-experiment-id": "0"}
            return lambda: session.post(f"{url}/v1/traces", data=body, headers=headers).raise_for_status()
        if call == "rest":
            fields = {"params" if arguments["method"] == "GET" else "json": arguments["fields"]}
            return lambda: session.request(arguments["method"], f"{url}/api/{arguments['route']}", **fields).json()
        client = mlflow.MlflowClient(url)
        return trace if call == "trace" else lambda: client.search_traces(locations=["0"], **arguments)

    for line in sys.stdin:
        request = json.loads(line)
        if request["call"] == "trace":
            mlflow.set_tracking_uri(request["url"])
            mlflow.set_experiment("traced")
        times_s, cpu_s, found = [], 0.0, list[Any]()
        for _ in range(request["calls"]):
            call = prepare(request["url"], request["call"], request["arguments"])
            began, began_cpu = time.perf_counter(), time.process_time()
            found = call() or []
            times_s.append(time.perf_counter() - began)
            cpu_s += time.process_time() - began_cpu
        if request["call"] == "rest":
            if not (names := values_of(found, request["arguments"]["compared"])):
                raise SystemExit(f"{request['url']} found nothing: {found}")
        elif request["call"] == "trace":  # the client does not raise if it fails to export
            names = [span.name for span in mlflow.get_trace(mlflow.get_last_active_trace_id()).data.spans]
        else:
            names = [(each.info.trace_id, len(each.data.spans)) for each in found]
        sys.stdout.write(json.dumps({"times_s": times_s, "cpu_s": cpu_s, "names": names}) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
