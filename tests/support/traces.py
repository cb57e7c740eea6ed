"""Requests for traces, in the JSON of MLflow and of OTLP, and a client that sends them."""

from datetime import UTC, datetime

from synod.metadata.traces.files import TraceFiles
from synod.metadata.traces.model import Trace

V2, V3 = "/api/2.0/mlflow/", "/api/3.0/mlflow/"


def trace_id(number):
    return f"tr-{number:032x}"


def location(experiment):
    return {"type": "MLFLOW_EXPERIMENT", "mlflow_experiment": {"experiment_id": experiment}}


def summary(identity, experiment, time_ms=1000, **fields):
    time = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat()
    info = {"trace_id": identity, "trace_location": location(experiment), "request_time": time, "state": "OK"}
    return {"trace": {"trace_info": info | {"execution_duration": "0.005s"} | fields}}


def pairs(values):
    kinds = {str: "stringValue", int: "intValue", float: "doubleValue", bool: "boolValue"}
    return [{"key": key, "value": {kinds[type(value)]: value}} for key, value in values.items()]


def span(identity, number=1, time_ms=1000, attributes=None, **fields):
    """Span 1 is the root, and the parent of any other has half its number."""
    return {
        "traceId": identity.removeprefix("tr-"),
        "spanId": f"{number:016x}",
        "parentSpanId": f"{number // 2:016x}" if number > 1 else "",
        "name": f"span{number}",
        "startTimeUnixNano": time_ms * 1_000_000 + number,
        "endTimeUnixNano": (time_ms + 5) * 1_000_000,
        "attributes": pairs(attributes or {}),
    } | fields


def export_request(*spans, resource=None):
    return {"resourceSpans": [{"resource": {"attributes": pairs(resource or {})}, "scopeSpans": [{"spans": spans}]}]}


def feedback(name="good", value=True, **fields):
    times = dict.fromkeys(("create_time", "last_update_time"), "2026-01-01T00:00:00Z")
    source = {"source_type": "HUMAN", "source_id": "ann"}
    return {"assessment_name": name, "feedback": {"value": value}, "source": source} | times | fields


def count_file_reads(monkeypatch):
    """Return a list that receives the path of each trace file that is looked for."""
    paths, read = [], TraceFiles.read
    monkeypatch.setattr(TraceFiles, "read", lambda files, path: paths.append(path) or read(files, path))
    return paths


class TraceClient:
    """Calls one console about the traces of one experiment."""

    def __init__(self, http, experiment="0"):
        self.http, self.experiment = http, experiment

    async def post(self, path, body):
        response = await self.http.post(V3 + path, json=body)
        assert response.is_success, response.text
        return response.json()

    async def start(self, identity, time_ms=1000, **fields):
        return (await self.post("traces", summary(identity, self.experiment, time_ms, **fields)))["trace"]["trace_info"]

    async def export(self, *spans):
        headers = {"x-mlflow-experiment-id": self.experiment}
        return await self.http.post("/v1/traces", json=export_request(*spans), headers=headers)

    async def get(self, identity):
        response = await self.http.get(V3 + "traces/get", params={"trace_id": identity, "allow_partial": True})
        return response.raise_for_status().json()["trace"]

    async def search(self, source="", **fields):
        """Return the ids on all pages."""
        request, ids = {"locations": [location(self.experiment)], "filter": source} | fields, []
        while True:
            page = await self.post("traces/search", request)
            ids += [info["trace_id"] for info in page.get("traces", [])]
            if "next_page_token" not in page:
                return ids
            request["page_token"] = page["next_page_token"]


async def read_traces(traces, revision):
    """Yield the whole traces of a `TraceStore`, each with the native id of its experiment."""
    async for page in traces.table.pages(revision, None):
        for record in page:
            directory = traces.files.upload_directory(record)
            uploads = {name: traces.files.read(f"{directory}/{name}") for name in traces.files.list_uploads(record)}
            yield record.experiment, Trace(record.info, await traces.spans(record), uploads)
