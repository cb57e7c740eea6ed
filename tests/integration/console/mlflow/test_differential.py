"""Seeded random calls against ``mlflow server`` and against a console, with the responses compared field by field.

Before the comparison, ids become symbols, times that a server chose are masked, and lists without a defined order are
sorted. Errors are compared by status and code. `documented` applies the differences that the manual lists.
``SYNOD_TEST_MLFLOW_SEED`` selects other calls.
"""

import os
import re
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from itertools import cycle
from unittest import mock

import httpx
import pytest

from bench.micro.micro_metadata.mlflow_server import mlflow_server
from deploy import Cluster
from replica.client import connect
from synod.metadata.index.engine import BEHIND_REVISIONS
from synod.metadata.maintenance.check import check
from synod.metadata.storage.batching import map_concurrently
from tests.integration.console.mlflow.differential_support import Server, first_difference
from tests.integration.console.mlflow.random_calls import Call, RandomCalls
from tests.integration.console.mlflow.random_trace_calls import trace_calls
from tests.support.index_faults import FAULTS, IndexFiles
from tests.support.mlflow import console_process, mlflow_python

pytestmark = [pytest.mark.peers, pytest.mark.timeout(3600)]

SEED = int(os.environ.get("SYNOD_TEST_MLFLOW_SEED", "1"))
CALLS = 1000

SERVER_ERROR = {"status": 500, "error_code": "INTERNAL_ERROR"}
BAD_REQUEST = {"status": 400, "error_code": "BAD_REQUEST"}
INVALID = {"status": 400, "error_code": "INVALID_PARAMETER_VALUE"}


def is_documented(call, theirs, ours):
    """Return True if the manual lists the difference between two outcomes."""
    repeated_output = call.path == "runs/outputs" and (theirs, ours) == (BAD_REQUEST, [{}])
    return repeated_output or (theirs, ours) == (SERVER_ERROR, INVALID)


class Console:
    """A console process, which can be killed and started again."""

    def __init__(self, endpoint, directory):
        self._endpoint, self._directory = endpoint, directory
        self._files, self._stack = IndexFiles(directory / "home"), ExitStack()
        self.client = httpx.Client(timeout=120, trust_env=False)
        self._start()

    def _start(self):
        with mock.patch.dict(os.environ, SYNOD_HOME=str(self._directory / "home")):
            self._process = self._stack.enter_context(console_process(self._endpoint, self._directory / "artifacts"))
        self.client.base_url = self._process.url

    def restart(self, fault):
        self._process.kill()
        with self._files.fault(fault):
            self._stack.close()
        if fault == "lagging":
            with connect(self._endpoint, timeout_s=120) as store:
                store.call(lambda inner: map_concurrently(lambda key: inner.put(key, b""), ["far"] * BEHIND_REVISIONS))
        self._start()

    def close(self):
        self.client.close()
        self._stack.close()


@contextmanager
def console_on_a_new_store(directory):
    cluster = Cluster.create(directory / "cluster", replicas=1, base_port=0)
    try:
        cluster.up()
        with closing(Console(cluster.endpoints[0], directory)) as console:
            yield console
        with connect(cluster.endpoints[0]) as store:
            assert not store.call(check).faults
    finally:
        cluster.down(timeout_s=5.0)


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """MLflow's server and Synod's."""
    python, directory = mlflow_python(), tmp_path_factory.mktemp("differential")
    with (
        console_on_a_new_store(directory) as console,
        mlflow_server(python, f"sqlite:///{directory}/mlflow.db", directory) as reference,
        httpx.Client(base_url=reference.url, timeout=120, trust_env=False) as theirs,
    ):
        yield Server(theirs), Server(console.client)


def test_both_servers_give_the_same_responses_also_with_the_index_killed_deleted_and_lagging(servers, tmp_path):
    """One console runs undisturbed, and a second one, on its own store, is restarted with a fault nine times."""
    (reference, undisturbed), faults = servers, cycle(FAULTS)
    with console_on_a_new_store(tmp_path) as console:
        consoles = {"undisturbed": undisturbed, "disturbed": Server(console.client)}
        compare_random_calls(reference, consoles, lambda: console.restart(next(faults)))


def compare_random_calls(reference, consoles, disturb):
    calls = RandomCalls(SEED)
    differences, outcomes = [], Counter()
    for number in range(CALLS):
        if number and not number % (CALLS // 9):
            disturb()
        call = calls.next()
        theirs = reference.call(call)
        for name, console in consoles.items():
            ours = console.call(call)
            if not is_documented(call, theirs, ours) and (difference := first_difference(theirs, ours)):
                request = str(call.request)[:400]
                differences.append(f"{number} {name} {call.method} {call.path} {request}\n    {difference}")
        if call.creates and all(call.creates in each.ids for each in (reference, *consoles.values())):
            calls.known[re.match(r"<([a-z]+)", call.creates)[1]].append(call.creates)
        outcomes["error" if isinstance(theirs, dict) else "content" if any(theirs) else "empty"] += 1
    assert not differences, f"{len(differences)} differences:\n" + "\n".join(differences[:60])
    assert min(outcomes[each] for each in ("error", "content", "empty")) > CALLS / 10, outcomes


RUN_FIELDS = """{
  __typename info { runName status userId startTime endTime lifecycleStage } experiment { name tags { key } }
  data { metrics { __typename key value step timestamp modelId } params { key value } }
  inputs { datasetInputs { tags { key } dataset { name schema } } modelInputs { modelId } }
  outputs { modelOutputs { step } } modelVersions { name version status description aliases }
}"""
GRAPHQL_QUERIES = [
    '{ mlflowGetRun(input: {runId: "<run>"}) { apiError { code } run ' + RUN_FIELDS + "} }",
    'mutation { mlflowSearchRuns(input: {experimentIds: ["<exp>"]}) { runs ' + RUN_FIELDS + "} }",
    'mutation { mlflowSearchDatasets(input: {experimentIds: ["<exp>"]}) { datasetSummaries { name context } } }',
    '{ mlflowGetExperiment(input: {experimentId: "<exp>"}) { experiment { name effectiveTraceArchivalRetention } } }',
    '{ mlflowListArtifacts(input: {runId: "<run>"}) { nextPageToken files { path isDir fileSize } } }',
    """{ mlflowSearchModelVersions(input: {filter: "name = 'ui'", maxResults: 5}) { modelVersions { version } } }""",
    """{ mlflowGetMetricHistoryBulkInterval(input: {runIds: ["<run>", "<longer>"], metricKey: "m"})
      { metrics { step value timestamp } } }""",
    '{ mlflowGetRun(input: {runId: "absent"}) { run { __typename } } }',
    "{ unknown }",
]


def web_ui_outcomes(server):
    """Make the calls that only the web UI makes, and yield what must be equal."""
    server.call(Call("POST", "experiments/create", {"name": "ui"}, "<exp>"))
    for symbol, steps in (("<run>", 10), ("<longer>", 20)):
        server.call(
            Call("POST", "runs/create", {"experiment_id": "<exp>", "run_name": "r", "start_time": steps}, symbol)
        )
        metrics = [{"key": "m", "value": step, "timestamp": 1, "step": step} for step in range(steps)]
        server.call(Call("POST", "runs/log-batch", {"run_id": symbol, "metrics": metrics}))
    dataset = {"name": "iris", "digest": "1", "source_type": "local", "source": "{}"}
    server.call(Call("POST", "runs/log-inputs", {"run_id": "<run>", "datasets": [{"dataset": dataset}]}))
    server.call(Call("POST", "registered-models/create", {"name": "ui"}))
    version = {"name": "ui", "run_id": "<run>", "source": "mlflow-artifacts:/<exp>/<run>/artifacts/model"}
    server.call(Call("POST", "model-versions/create", version))
    for path, content in (("a", b"1"), ("model/a", b"22"), ("empty", b""), ("", b"3"), ("../a", b"4")):
        query = {"run_uuid": server.ids["<run>"], "path": path}
        yield server.client.post("/ajax-api/2.0/mlflow/upload-artifact", params=query, content=content).status_code
    for path in ("a", "./a", "absent", "../a"):
        response = server.client.get("/model-versions/get-artifact", params={"name": "ui", "version": 1, "path": path})
        yield response.text if response.is_success else response.status_code
    sample = {"run_ids": ["<run>", "<longer>"], "metric_key": "m", "max_results": 5}
    yield server.call(Call("GET", "metrics/get-history-bulk-interval", sample))
    for template in GRAPHQL_QUERIES:
        query = re.sub(r"<\w+>", lambda symbol: server.ids[symbol[0]], template)
        response = server.client.post("/graphql", json={"query": query}).json()
        yield [response["data"], bool(response["errors"])]


def test_both_servers_answer_the_web_ui_alike(servers):
    outcomes = enumerate(zip(*map(web_ui_outcomes, servers), strict=True))
    differences = [first_difference(theirs, ours, str(number)) for number, (theirs, ours) in outcomes]
    assert not any(differences), "\n".join(filter(None, differences))


def comparable_trace(value):
    """Mask where a trace's files are, round floats, and join the pages of a search."""
    if isinstance(value, list):
        if value and all(isinstance(page, dict) and page.keys() <= {"traces"} for page in value):
            value = [trace for page in value for trace in page.get("traces", [])]  # MLflow may end with an empty page
        return [comparable_trace(each) for each in value]
    if isinstance(value, dict):
        return {name: comparable_trace(each) for name, each in value.items()}
    if isinstance(value, str) and value.startswith("mlflow-artifacts:"):
        return "<location>"
    return round(value, 9) if isinstance(value, float) else value


def test_both_servers_give_the_same_responses_about_traces(servers):
    differences, outcomes = [], Counter()
    for call in trace_calls(SEED, 16):
        theirs, ours = (comparable_trace(each.call(call)) for each in servers)
        if call.path.endswith("3.0/mlflow/traces"):  # if spans came first, MLflow stores a new tag but omits it here
            for (page,) in (theirs, ours):
                page["trace"]["trace_info"]["tags"].pop("myKey", None)
        outcomes["error" if isinstance(theirs, dict) else "content" if any(theirs) else "empty"] += 1
        if difference := first_difference(theirs, ours):
            differences.append(f"{call.method} {call.path} {str(call.request)[:300]}\n    {difference}")
    assert not differences, f"{len(differences)} differences:\n" + "\n".join(differences)
    assert outcomes["content"] > 100 > outcomes["error"] > 5, outcomes
