"""The GraphQL API of MLflow's web UI: its responses and its limits."""

import random
import sys

import pytest

from replica.client import connect_async
from synod.console.mlflow.graphql import execution
from tests.support.mlflow_routes import Scenario, api_client

RUNS = """query Runs($ids: [String]) @component(name: "x") {
  found: mlflowSearchRuns(input: {experimentIds: $ids}) { apiError { code } runs { ...Run } }
}
fragment Run on MlflowRunExtension {
  info { runName endTime } experiment { name } modelVersions { version } data { metrics { value step } }
}"""


@pytest.fixture
async def client(tmp_path):
    store = connect_async("memory:")
    async with api_client(tmp_path, lambda *_args, **_options: store) as opened:
        yield opened


async def query(client, text, **variables):
    return (await client.post("/graphql", json={"query": text, "variables": variables})).json()


async def test_runs_come_with_their_experiment_and_their_own_model_versions(client):
    scenario = await Scenario("s").create(client)
    await scenario.send(client, "POST runs/create", start_time=9)
    for key, value in (("n", "NaN"), ("o", "Infinity")):
        await scenario.send(client, "POST runs/log-metric", key=key, value=value, step=2**40)
    response = await query(client, RUNS, ids=[scenario.values["experiment"]])
    assert response["errors"] is None
    child, first = response["data"]["found"]["runs"]
    info = {"runName": "child", "endTime": "0"}
    assert child == {"info": info, "experiment": {"name": "s"}, "modelVersions": [], "data": {"metrics": []}}
    assert {version["version"] for version in first["modelVersions"]} == {"1", "2"}
    points = {(metric["value"], metric["step"]) for metric in first["data"]["metrics"]}
    assert points == {(3, "0"), (None, str(2**40)), (sys.float_info.max, str(2**40))}


async def test_a_field_that_fails_leaves_the_others(client):
    scenario = await Scenario("s").create(client)
    text = """query($run: String) {
      mlflowGetRun(input: {runId: "absent"}) { __typename }
      mlflowListArtifacts(input: {runId: $run}) { files { path isDir } }
    }"""
    response = await query(client, text, run=scenario.values["run"])
    listing = {"files": [{"path": "old.txt", "isDir": False}]}
    assert response["data"] == {"mlflowGetRun": None, "mlflowListArtifacts": listing}
    assert "absent" in response["errors"][0]


REFUSED = [
    ("64 KiB", " " * 70_000),
    ("2000 tokens", "{" + "a " * 3000 + "}"),
    ("12 levels", "{a" * 13 + "}" * 13),
    ("12 levels", "{a(b:" + "[" * 1900),
    ("12 levels", "{...A} fragment A on Query {...A}"),
    ("300 fields", "{a{" + "b " * 300 + "}}"),
    ("10 root fields", "{... on Query {" + "a " * 11 + "}}"),
    ("10 aliases", "{a{...A ...A}} fragment A on B {" + "c:d " * 6 + "}"),
    ("64 characters", "{" + "a" * 65 + ":b}"),
    ("30 fragments", "{...F0}" + "".join(f"fragment F{n} on Query {{{f'...F{n + 1} ' * 9}}}" for n in range(9))),
    ("that they use", "{a} fragment A on Query {b}"),
    ("introspection", "{__schema{types{name}}}"),
    ("at most 1000", "{mlflowSearchRuns(input:{maxResults:1001}){nextPageToken}}"),
]


@pytest.mark.heavy
@pytest.mark.parametrize(("reason", "text"), REFUSED, ids=[reason for reason, _ in REFUSED])
async def test_a_query_beyond_a_limit_is_refused_with_that_limit(client, reason, text):
    assert reason in str(await query(client, text))


@pytest.mark.parametrize("limit", ["VALUES_MAX", "CHARACTERS_MAX"])
async def test_an_oversized_response_is_refused_whole(client, monkeypatch, limit):
    monkeypatch.setattr(execution, limit, 2)
    response = await query(client, '{mlflowGetExperiment(input:{experimentId:"0"}){experiment{name}}}')
    assert response["error_code"] == "INVALID_PARAMETER_VALUE"


async def test_a_damaged_request_is_no_server_error(client):
    rng = random.Random(1)
    for _ in range(60):
        at = rng.randrange(len(RUNS))
        text = RUNS[:at] + rng.choice('{}()[]$@:."\\ ') + RUNS[at + rng.randrange(4) :]
        assert "errors" in await query(client, text, ids=rng.choice([["0"], [None], 5, {"a": []}]))
    for body in (b"", b"[]", b'{"query": 1}', b'{"query": "\xff"}', b'{"variables": {"a":' + b"[" * 60_000):
        response = await client.post("/graphql", content=body, headers={"content-type": "application/json"})
        assert response.status_code == 400
