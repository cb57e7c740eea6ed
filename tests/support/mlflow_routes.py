"""A sample request for every route of MLflow's API, and the entities that the samples name."""

import hashlib
import json
import re
from contextlib import asynccontextmanager
from string import Template
from typing import NamedTuple

import httpx

from replica.kv.operations import Add
from synod.console import Settings, create_app
from synod.console.artifacts.root import ArtifactRoot
from synod.console.artifacts.tree import RunTrees
from synod.console.mlflow.api import MlflowApi
from synod.metadata.storage.file_paths import prefix_tag
from synod.metadata.storage.serials import BLOCK_SERIALS
from tests import counts
from tests.support.traces import V3, export_request, feedback, location, span, summary

API = "/api/2.0/mlflow/"
FILES = "/api/2.0/mlflow-artifacts/artifacts"
FILE = FILES + "/{path:path}"
NATIVE = "/api/synod/files/"
STORE = "$store"
EMPTY = f"sha256:{hashlib.sha256().hexdigest()}"


class Sample(NamedTuple):
    """A request. ``$name`` is a value of the `Scenario`."""

    fields: dict
    after: str = ""
    """A route to call first."""


EXPERIMENT, EXPERIMENTS = {"experiment_id": "$experiment"}, {"experiment_ids": ["$experiment"]}
RUN, LOGGED, MODEL = {"run_id": "$run"}, {"model_id": "$logged"}, {"name": "$name"}
VERSION = MODEL | {"version": "1"}
TAG, PARAM = {"key": "k", "value": "new"}, {"key": "p", "value": "1e-3"}
OLD_TAGS = {"tags": [{"key": "k", "value": "old"}]}
POINT = {"key": "m", "value": 1, "timestamp": 5, "step": 5}
HISTORY = RUN | {"metric_key": "m"}
DATASET = {"dataset": {"name": "d", "digest": "1", "source_type": "s", "source": "s"}}
MLMODEL = json.dumps({"run_id": "r", "artifact_path": "a", "utc_time_created": "t", "flavors": {}})
DIRECTORY = "$directory"
TRACE, TRACES = {"trace_id": "tr-$trace"}, {"trace_ids": ["tr-$trace"]}
ASSESSED = TRACE | {"assessment_id": "a-old"}
ASSESSMENT = V3 + "traces/{trace_id}/assessments/{assessment_id}"
COUNT = {"view_type": "TRACES", "metric_name": "trace_count", "aggregations": [{"aggregation_type": "COUNT"}]}

READS = {
    "GET experiments/get": Sample(EXPERIMENT),
    "GET experiments/get-by-name": Sample({"experiment_name": "$name"}),
    "GET experiments/search": Sample({"filter": "name LIKE '$name%'", "order_by": "name"}),
    "POST experiments/search": Sample({"filter": "name = '$name' AND tags.k = 'old'"}),
    "POST experiments/search-datasets": Sample(EXPERIMENTS),
    "GET runs/get": Sample(RUN),
    "POST runs/search": Sample(EXPERIMENTS | {"order_by": ["metrics.m"], "run_view_type": "ALL"}),
    "GET metrics/get-history": Sample(HISTORY),
    "GET metrics/get-history-bulk": Sample(HISTORY | {"run_id": ["$run", "f" * 32]}),
    "GET metrics/get-history-bulk-interval": Sample({"run_ids": ["$run", "f" * 32], "metric_key": "m"}),
    "POST logged-models/search": Sample(EXPERIMENTS | {"order_by": [{"field_name": "name"}]}),
    "GET logged-models/{model_id}": Sample(LOGGED),
    "GET logged-models/{model_id}/artifacts/directories": Sample(LOGGED),
    "GET registered-models/get": Sample(MODEL),
    "GET registered-models/search": Sample({"filter": "name LIKE '$name%'"}),
    "GET registered-models/get-latest-versions": Sample(MODEL),
    "POST registered-models/get-latest-versions": Sample(MODEL | {"stages": ["None"]}),
    "GET registered-models/alias": Sample(MODEL | {"alias": "best"}),
    "GET model-versions/get": Sample(VERSION),
    "GET model-versions/search": Sample({"filter": "name = '$name'", "order_by": "version_number"}),
    "GET model-versions/get-download-uri": Sample(VERSION),
    "GET artifacts/list": Sample(RUN),
    "GET /get-artifact": Sample(RUN | {"path": "old.txt"}),
    "GET get-artifact": Sample(RUN | {"path": "old.txt"}),
    "GET logged-models/{model_id}/artifacts/files": Sample(LOGGED | {"artifact_file_path": "MLmodel"}),
    "GET /model-versions/get-artifact": Sample(VERSION | {"path": "MLmodel"}),
    "POST /graphql": Sample({"query": '{ mlflowGetRun(input: {runId: "$run"}) { run { info { runName } } } }'}),
    f"GET {FILES}": Sample({"path": DIRECTORY}),
    f"GET {FILE}": Sample({"path": f"{DIRECTORY}/old.txt"}),
    f"GET {NATIVE}root": Sample({}),
    f"GET {NATIVE}status": Sample({"path": f"{DIRECTORY}/old.txt"}),
    f"GET {NATIVE}content": Sample({"path": f"{DIRECTORY}/old.txt"}),
    f"GET {NATIVE}team": Sample({"team": "ours"}),
    f"GET {NATIVE}listing": Sample({"path": DIRECTORY}),
    "GET traces": Sample(EXPERIMENTS),
    "GET traces/{trace_id}/info": Sample(TRACE),
    "GET get-trace-artifact": Sample({"request_id": "tr-$trace"}),
    f"GET {V3}get-trace-artifact": Sample({"request_id": "tr-$trace"}),
    f"GET {V3}traces/{{trace_id}}": Sample(TRACE),
    f"GET {V3}traces/get": Sample(TRACE),
    f"GET {V3}traces/batchGet": Sample(TRACES),
    f"POST {V3}traces/batchGetInfos": Sample(TRACES),
    f"POST {V3}traces/search": Sample({"locations": [location("$experiment")], "filter": "tag.k = 'old'"}),
    f"POST {V3}traces/metrics": Sample(EXPERIMENTS | COUNT),
    f"POST {V3}traces/calculate-filter-correlation": Sample(
        EXPERIMENTS | {"filter_string1": "status = 'OK'", "filter_string2": "span.name = 'span1'"}
    ),
    f"GET {ASSESSMENT}": Sample(ASSESSED),
    "GET /api/3.0/mlflow/server-info": Sample({}),
    "GET /version": Sample({}),
    "GET /health": Sample({}),
}

WRITES = {
    "POST experiments/create": Sample({"name": "$name-created", "tags": [TAG]}),
    "POST experiments/update": Sample(EXPERIMENT | {"new_name": "$name-renamed"}),
    "POST experiments/delete": Sample(EXPERIMENT),
    "POST experiments/restore": Sample(EXPERIMENT, after="POST experiments/delete"),
    "POST experiments/set-experiment-tag": Sample(EXPERIMENT | TAG),
    "POST experiments/delete-experiment-tag": Sample(EXPERIMENT | TAG),
    "POST runs/create": Sample(
        EXPERIMENT | {"run_name": "child", "tags": [{"key": "mlflow.parentRunId", "value": "$run"}]}
    ),
    "POST runs/update": Sample(RUN | {"status": "FINISHED", "end_time": 9}),
    "POST runs/delete": Sample(RUN),
    "POST runs/restore": Sample(RUN, after="POST runs/delete"),
    "POST runs/log-metric": Sample(RUN | POINT),
    "POST runs/log-parameter": Sample(RUN | PARAM),
    "POST runs/set-tag": Sample(RUN | TAG),
    "POST runs/delete-tag": Sample(RUN | TAG),
    "POST runs/log-batch": Sample(RUN | {"metrics": [POINT | LOGGED], "params": [PARAM], "tags": [TAG]}),
    "POST runs/log-model": Sample(RUN | {"model_json": MLMODEL}),
    "POST runs/log-inputs": Sample(RUN | {"datasets": [DATASET]}),
    "POST runs/outputs": Sample(RUN | {"models": [LOGGED]}),
    "POST logged-models": Sample(EXPERIMENT | {"name": "second", "params": [PARAM], "tags": [TAG]}),
    "PATCH logged-models/{model_id}": Sample(LOGGED | {"status": "LOGGED_MODEL_READY"}),
    "DELETE logged-models/{model_id}": Sample(LOGGED),
    "PATCH logged-models/{model_id}/tags": Sample(LOGGED | {"tags": [TAG]}),
    "DELETE logged-models/{model_id}/tags/{tag_key:path}": Sample(LOGGED | {"tag_key": "k"}),
    "POST logged-models/{model_id}/params": Sample(LOGGED | {"params": [PARAM]}),
    "POST registered-models/create": Sample({"name": "$name-created", "tags": [TAG]}),
    "POST registered-models/rename": Sample(MODEL | {"new_name": "$name-renamed"}),
    "PATCH registered-models/update": Sample(MODEL | {"description": "new"}),
    "DELETE registered-models/delete": Sample(MODEL),
    "POST registered-models/set-tag": Sample(MODEL | TAG),
    "DELETE registered-models/delete-tag": Sample(MODEL | TAG),
    "POST registered-models/alias": Sample(VERSION | {"alias": "best"}),
    "DELETE registered-models/alias": Sample(MODEL | {"alias": "best"}),
    "POST model-versions/create": Sample(MODEL | RUN | LOGGED | {"source": "models:/$logged"}),
    "PATCH model-versions/update": Sample(VERSION | {"description": "new"}),
    "POST model-versions/transition-stage": Sample(VERSION | {"stage": "Staging", "archive_existing_versions": True}),
    "DELETE model-versions/delete": Sample(VERSION),
    "POST model-versions/set-tag": Sample(VERSION | TAG),
    "DELETE model-versions/delete-tag": Sample(VERSION | TAG),
    "POST upload-artifact": Sample(RUN | {"path": "posted.txt"}),
    "POST /v1/traces": Sample(export_request(span("$trace", 2))),
    f"POST {V3}traces": Sample(summary("tr-$trace", "$experiment", state="ERROR")),
    "POST traces": Sample(EXPERIMENT),
    "PATCH traces/{trace_id}": Sample(TRACE | {"timestamp_ms": 2000}),
    "POST traces/link-to-run": Sample(TRACES | RUN),
    "POST traces/link-prompts": Sample(TRACE | {"prompt_versions": [VERSION]}),
    "PATCH traces/{trace_id}/tags": Sample(TRACE | TAG),
    f"PATCH {V3}traces/{{trace_id}}/tags": Sample(TRACE | TAG),
    "DELETE traces/{trace_id}/tags": Sample(TRACE | TAG),
    f"DELETE {V3}traces/{{trace_id}}/tags": Sample(TRACE | TAG),
    "POST traces/delete-traces": Sample(EXPERIMENT | {"request_ids": ["tr-$trace"]}),
    f"POST {V3}traces/delete-traces": Sample(EXPERIMENT | {"max_timestamp_millis": 1000}),
    f"POST {V3}traces/{{trace_id}}/assessments": Sample(TRACE | {"assessment": feedback()}),
    f"PATCH {ASSESSMENT}": Sample(ASSESSED | {"assessment": feedback(value=2), "update_mask": "feedback"}),
    f"DELETE {ASSESSMENT}": Sample(ASSESSED),
    f"PUT {NATIVE}content": Sample({"path": f"{STORE}/1/f-$run/empty", "digest": EMPTY}),
    f"PUT {NATIVE}copy": Sample(
        {"path": f"{STORE}/1/d-$run/empty", "source": f"{STORE}/1/f-$run/empty", "digest": EMPTY},
        after=f"PUT {NATIVE}content",
    ),
    f"DELETE {NATIVE}team": Sample({"team": "gone"}),
    f"DELETE {NATIVE}content": Sample({"path": f"{STORE}/traces/missing"}),
    f"PUT {FILE}": Sample({"path": f"{DIRECTORY}/new.txt"}),
    f"DELETE {FILE}": Sample({"path": f"{DIRECTORY}/old.txt"}),
}

SAMPLES = READS | WRITES


def served_routes():
    """Return the routes that the API's routers serve."""
    api = MlflowApi(None, RunTrees(ArtifactRoot("unused")))
    dispatch = api.routes[0].endpoint
    return [
        *(f"{method} {path.removeprefix(API)}" for method, path, _ in api.handlers()),
        *(f"GET {route.path}" for route in api.routes if route.endpoint != dispatch),
        "GET /api/3.0/mlflow/server-info",
    ]


class Scenario:
    """An experiment, a run with a file, a trace, a logged model, and a registered model with two versions."""

    def __init__(self, name, prefix="md/"):
        self.values = {"name": name, "trace": hashlib.sha256(name.encode()).hexdigest()[:32]}
        self.values["store"] = f"stores/{prefix_tag(prefix)}unassigned"

    async def create(self, client):
        """Create the entities, and return the scenario."""

        async def call(route, **changes):
            return (await self.send(client, route, **changes)).raise_for_status().json()

        values = self.values
        values["experiment"] = (await call("POST experiments/create", **MODEL, **OLD_TAGS))["experiment_id"]
        run = (await call("POST runs/create", run_name="first", **OLD_TAGS))["run"]["info"]
        values["run"], values["directory"] = run["run_id"], run["artifact_uri"].removeprefix("mlflow-artifacts:/")
        logged = await call("POST logged-models", name="first", params=[], **OLD_TAGS)
        values["logged"] = logged["model"]["info"]["model_id"]
        await call("POST runs/log-metric", step=0, value=3)
        await call("POST registered-models/create", **MODEL, **OLD_TAGS)
        for _ in range(2):
            await call("POST model-versions/create", **OLD_TAGS)
        await call("POST registered-models/alias", version="2")
        await call(f"PUT {FILE}", path=f"{DIRECTORY}/old.txt")
        directory = logged["model"]["info"]["artifact_uri"].removeprefix("mlflow-artifacts:/")
        await call(f"PUT {FILE}", path=f"{directory}/MLmodel")
        await call("POST /v1/traces", **export_request(span("$trace")))
        assessments = [feedback(assessment_id="a-old")]
        await call(
            f"POST {V3}traces", **summary("tr-$trace", "$experiment", tags={"k": "old"}, assessments=assessments)
        )
        return self

    async def send(self, client, route, **changes):
        """Send a route's sample request, with some fields changed."""
        fields = json.loads(Template(json.dumps(SAMPLES[route].fields | changes)).substitute(self.values))
        method, path = route.split()
        path = re.sub(r"{(\w+)(:path)?}", lambda match: fields.pop(match[1]), path)
        arguments = {"params" if method == "GET" else "json": fields}
        if path == "upload-artifact":
            arguments["params"] = fields
        if path.startswith(NATIVE):
            arguments = {"params": fields}
        if path == "/v1/traces":
            arguments["headers"] = {"x-mlflow-experiment-id": self.values["experiment"]}
        return await client.request(method, path if path.startswith("/") else API + path, **arguments)


@asynccontextmanager
async def api_client(root, connect, endpoints="memory:", **settings):
    """Yield an HTTP client of a console in this process."""
    app = create_app(Settings(endpoints=endpoints, artifacts=str(root), timeout_s=60, **settings), connect=connect)
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1") as client,
    ):
        yield client


CONFIRMED_FIRST = {"POST model-versions/create", "POST /v1/traces", f"PUT {FILE}", "POST /graphql"}
"""Routes on which the confirmation of a token may be a round of its own. Three need its rights before they use files.
GraphQL overlaps it with a thread, for which the meter does not wait.
"""


async def assert_budgets(client, meter, extra_requests=0):
    """Call every route on a warm console, and assert what its whole HTTP request costs."""
    scenario = await Scenario("warm").create(client)
    for route in ("POST runs/log-inputs", *READS):
        await scenario.send(client, route)
    for number, route in enumerate(sorted(served_routes(), key=WRITES.__contains__)):
        sample = SAMPLES[route]
        if route in WRITES:
            with meter.elsewhere():
                scenario = await Scenario(f"case{number}").create(client)
        if sample.after:
            await scenario.send(client, sample.after)
        with meter.measure() as cost:
            response = await scenario.send(client, route)
        assert response.is_success, (route, response.text)
        confirmation = route in CONFIRMED_FIRST and "round of 1: WhoAmI()" in cost.log
        # Any write may request the next block of serial numbers, without waiting for it.
        cost.requests -= any(isinstance(write, Add) and write.delta == BLOCK_SERIALS for write in cost.written)
        # With authentication, an administrator's registration also looks up whose files it shares.
        lookups = bool(extra_requests) and route == "POST model-versions/create"
        # An upload without a lock reads its rights again once its body has arrived.
        rights = bool(extra_requests) and route in {f"PUT {FILE}", "POST upload-artifact"}
        allowance = {"rounds": confirmation, "requests": extra_requests + lookups + rights}
        counts.check(f"route {route}", cost, exactly=(), at_most=("rounds", "requests"), allowance=allowance)
