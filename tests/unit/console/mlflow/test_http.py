"""The HTTP layer of MLflow's API: the forms of JSON, bad requests, other sites, and calls that are out of scope."""

import json
import math
import random

import msgspec
import pytest

from synod.console.mlflow import api, codec
from synod.metadata.mlflow.api.errors import MlflowError

pytestmark = pytest.mark.heavy

API = "/api/2.0/mlflow"
JSON = {"content-type": "application/json"}


class Value(msgspec.Struct):
    value: float
    time_stamp: int = 0


class Batch(msgspec.Struct):
    run_id: str
    values: list[Value] = []
    names: list[str] | None = None
    final: bool = False


def test_every_form_of_the_json_mapping_is_decoded():
    body = b'{"runId": "r", "names": null, "values": [{"value": "-Infinity", "timeStamp": "7"}, {"value": NaN}],"x":1}'
    batch = codec.decode(Batch, body, (), {})
    assert (batch.run_id, batch.names, batch.values[0]) == ("r", None, Value(-math.inf, 7))
    assert math.isnan(batch.values[1].value)
    assert codec.decode(Batch, json.dumps('{"run_id": "r"}').encode(), (), {}) == Batch("r")
    query = [("names", "a"), ("final", "True"), ("run_id", "query")]
    assert codec.decode(Batch, b"", query, {"run_id": "path"}) == Batch("path", names=["a"], final=True)


def test_a_response_has_no_nulls_and_spells_floats_that_are_not_finite():
    encoded = codec.encode(Batch('":null', [Value(math.nan), Value(-math.inf)]))
    values = [{"value": "NaN", "time_stamp": 0}, {"value": "-Infinity", "time_stamp": 0}]
    assert json.loads(encoded) == {"run_id": '":null', "values": values, "final": False}


def test_a_damaged_body_is_decoded_or_rejected():
    rng, valid = random.Random(1), b'{"run_id": "\\ud83d\\ude00", "values": [{"value": NaN, "timeStamp": "1"}]}'
    bodies = [b"[" * 100_000, b'{"a":' * 5000 + b"1" + b"}" * 5000, b'{"run_id": "\\ud800"}', b"9" * 5000, b"\xff"]
    for _ in range(2000):
        at = rng.randrange(len(valid))
        bodies.append(valid[:at] + bytes(rng.choices(b'{}[]",:\\u0e-\xff', k=rng.randrange(3))) + valid[at + 1 :])
    codes = set()
    for body in bodies:
        try:
            codec.decode(Batch, body, (), {}).run_id.encode()
        except MlflowError as error:
            codes.add(error.error_code)
    assert codes == {"INVALID_PARAMETER_VALUE"}


@pytest.mark.parametrize(
    "headers",
    [
        {**JSON, "origin": "https://example.org"},
        {**JSON, "origin": "null"},
        {**JSON, "sec-fetch-site": "same-site"},
        {**JSON, "sec-fetch-site": "same-origin"},
        {"content-type": "text/plain"},
        {"content-type": "application/x-www-form-urlencoded"},
    ],
)
async def test_a_web_page_cannot_call_the_api(console, headers):
    response = await console.post(f"{API}/experiments/create", content=b'{"name": "forged"}', headers=headers)
    assert response.status_code in {400, 403}
    assert (await console.get(f"{API}/experiments/get-by-name?experiment_name=forged")).status_code == 404


async def test_a_web_page_can_neither_read_the_api_nor_pass_a_preflight(console):
    for method in ("GET", "OPTIONS"):
        headers = {"origin": "https://example.org"}
        response = await console.client.request(method, f"{API}/experiments/get?experiment_id=0", headers=headers)
        assert response.status_code == 403
        assert "access-control-allow-origin" not in response.headers


async def test_an_oversized_request_is_rejected(console, monkeypatch):
    monkeypatch.setattr(api, "BODY_BYTES_MAX", 1 << 20)
    response = await console.post(f"{API}/experiments/create", json={"name": "n" * (1 << 20)})
    assert response.json()["error_code"] == "INVALID_PARAMETER_VALUE"
    assert "at most 1 MiB" in response.json()["message"]


@pytest.mark.parametrize(
    ("method", "path", "code"),
    [
        ("POST", "/api/3.0/mlflow/prompt-optimization/jobs", "NOT_IMPLEMENTED"),
        ("POST", "/api/3.0/mlflow/datasets/create", "NOT_IMPLEMENTED"),
        ("POST", "/api/3.0/mlflow/scorers/register", "NOT_IMPLEMENTED"),
        ("GET", "/ajax-api/3.0/mlflow/assistant/config", "NOT_IMPLEMENTED"),
        ("POST", "/gateway/chat/mlflow/invocations", "NOT_IMPLEMENTED"),
        ("POST", "/api/2.0/mlflow-artifacts/mpu/create/a", "NOT_IMPLEMENTED"),
        ("GET", f"{API}/runs/create", "ENDPOINT_NOT_FOUND"),
        ("GET", "/ajax-api/2.0/mlflow/gateway-proxy", "NOT_IMPLEMENTED"),
    ],
)
async def test_a_call_that_is_not_served_gets_an_error_in_mlflows_format(console, method, path, code):
    error = (await console.client.request(method, path)).json()
    assert error["error_code"] == code
    assert error["message"]


async def test_the_json_body_of_a_get_is_its_request(console):
    for name in "ab":
        await console.post(f"{API}/registered-models/create", json={"name": name})
    search, body = f"{API}/registered-models/search", json.dumps({"filter": "name = 'b'"})
    for query in ("", "?max_results=5"):
        found = (await console.client.request("GET", search + query, content=body, headers=JSON)).json()
        assert [model["name"] for model in found["registered_models"]] == ["b"]
    assert (await console.client.request("GET", search, content=body)).status_code == 400


@pytest.mark.parametrize("console", [{"base_path": "/synod"}], indirect=True)
@pytest.mark.parametrize("host", ["10.1.2.3:8400", "[fd00::7]:8400", "pod.cluster.local"])
async def test_a_probe_may_name_any_host_and_reaches_no_data(console, host):
    paths = ("/health", "/synod/health", "/version", "/runs", f"{API}/experiments/search")
    statuses = [(await console.get(path, headers={"host": host})).status_code for path in paths]
    assert statuses == [200, 200, 200, 403, 403]
