"""The same calls of MLflow's client give a receiver the same events from ``mlflow server`` and from Synod."""

import asyncio
import json
import re
from datetime import datetime
from pathlib import Path

import pytest
from cryptography.fernet import Fernet

from bench.micro.micro_metadata.mlflow_server import mlflow_server
from synod.metadata.mlflow.api.models.events import EVENT_FIELDS
from tests.support.mlflow import console_process, mlflow_python, run_script
from tests.support.webhooks import SECRET, receiving, webhook_options

pytestmark = [pytest.mark.peers, pytest.mark.timeout(900)]

PROGRAM = Path(__file__).parent / "programs/webhooks.py"


def observe(url, receiver, directory):
    output = run_script(mlflow_python(), PROGRAM, url, receiver.url, SECRET, *EVENT_FIELDS, cwd=directory)
    events = asyncio.run(receiver.until("end"))
    for request in receiver.requests:
        assert list(request.body) == ["entity", "action", "timestamp", "data"]
        assert datetime.fromisoformat(request.body["timestamp"]).tzname() == "UTC"
    return json.loads(output.splitlines()[-1]), json.loads(re.sub("[0-9a-f]{32}", "ID", json.dumps(events)))


def test_both_servers_send_the_same_events(tmp_path):
    variables = {
        "MLFLOW_WEBHOOK_ALLOWED_SCHEMES": "http",
        "MLFLOW_WEBHOOK_ALLOW_PRIVATE_IPS": "true",
        "MLFLOW_WEBHOOK_DELIVERY_MAX_WORKERS": "1",  # more would reorder the events
        "MLFLOW_WEBHOOK_SECRET_ENCRYPTION_KEY": Fernet.generate_key().decode(),
    }
    with (
        receiving() as receiver,
        console_process("memory:", tmp_path / "root", *webhook_options(tmp_path, receiver)) as console,
    ):
        results, events = observe(console.url, receiver, tmp_path)
    with (
        receiving() as receiver,
        mlflow_server(mlflow_python(), f"sqlite:///{tmp_path}/mlflow.db", tmp_path, variables=variables) as server,
    ):
        expected_results, expected_events = observe(server.url, receiver, tmp_path)
    assert events == expected_events
    assert results == expected_results
    assert {name for name, _ in events[len(EVENT_FIELDS) :]} == set(EVENT_FIELDS), "each follows its test event"
    print(f"{len(events)} events and {len(results)} results")  # noqa: T201
