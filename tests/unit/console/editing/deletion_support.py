"""The helpers that `test_deletion` shares with other tests."""

import pytest


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    return tmp_path / "artifacts"


async def api(console, route, method="POST", **fields):
    arguments = {"params" if method == "GET" else "json": fields}
    response = await console.client.request(method, f"/api/2.0/mlflow/{route}", **arguments)
    assert response.is_success, response.text
    return response.json()
