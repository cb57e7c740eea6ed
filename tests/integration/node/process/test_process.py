"""Tests of ``synod serve`` as a process: status lines, signals, exit statuses and startup errors."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from replica.client import connect
from replica.kv import operations as kv
from replica.wire import typed as wire
from replica.wire.v1.admin_pb2_grpc import AdminStub
from tests.support.nodes import WAIT_TIMEOUT_S, RawSession, free_addresses

pytestmark = pytest.mark.heavy

ROOT = Path(__file__).resolve().parents[4]
SYNOD = [sys.executable, "-c", "from synod.cli import main; main()"]
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT)}


@pytest.fixture
def configuration(tmp_path):
    peer, client, metrics = free_addresses(3)
    path = tmp_path / "node.toml"
    path.write_text(
        f"""
cluster = "test"
replica = 1
data = "{tmp_path}/data"
[listen]
peer = "{peer}"
client = "{client}"
metrics = "{metrics}"
[[members]]
replica = 1
peer = "{peer}"
client = "{client}"
[log]
format = "json"
""",
        encoding="utf-8",
    )
    return path


def synod(*arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*SYNOD, *map(str, arguments)], env=ENVIRONMENT, capture_output=True, text=True, timeout=60, check=False
    )


@contextmanager
def serving(
    *arguments: object, program: Sequence[str] = tuple(SYNOD)
) -> Iterator[tuple[subprocess.Popen[str], dict[str, str]]]:
    """Start a replica, wait until it is ready, and yield the process and the fields of its ``listening`` line."""
    process = subprocess.Popen(
        [*program, "serve", *map(str, arguments)],
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        assert process.stdout is not None
        listening = process.stdout.readline().split()
        assert listening[:1] == ["listening"], process.communicate()
        assert process.stdout.readline() == "ready replica=1\n"
        yield process, dict(word.split("=", 1) for word in listening[1:])
    finally:
        if process.poll() is None:
            process.kill()
        process.communicate()


async def put_and_get(address: str, key: bytes, value: bytes) -> None:
    async with await RawSession.open(address) as session:
        await session.put(key, value)
        assert await session.get(key) == value


async def value_of(address: str, key: bytes) -> bytes | None:
    async with await RawSession.open(address) as session:
        return await session.get(key)


def test_a_replica_announces_listening_and_readiness_and_stops_on_sigterm(configuration):
    with serving("--config", configuration, "--bootstrap") as (process, fields):
        assert fields["replica"] == "1"
        assert fields["cluster"] == "test"
        asyncio.run(put_and_get(fields["client"], b"key", b"value"))
        process.send_signal(signal.SIGTERM)
        _, errors = process.communicate(timeout=WAIT_TIMEOUT_S)
        assert process.returncode == 0
        lines = [json.loads(line) for line in errors.splitlines()]
        events = [line["event"] for line in lines]
        assert "stopping" in events
        assert events[-1] == "stopped"
        assert all(line["replica"] == 1 for line in lines)
    with serving("--config", configuration) as (process, fields):
        assert asyncio.run(value_of(fields["client"], b"key")) == b"value"


def test_acknowledged_writes_survive_a_kill(configuration):
    with serving("--config", configuration, "--bootstrap") as (process, fields):
        for number in range(5):
            asyncio.run(put_and_get(fields["client"], b"key%d" % number, b"value"))
        process.kill()
        process.wait()
    with serving("--config", configuration) as (_, fields):
        for number in range(5):
            assert asyncio.run(value_of(fields["client"], b"key%d" % number)) == b"value"


def test_health_reflection_and_metrics_are_served(configuration):
    with serving("--config", configuration, "--bootstrap") as (_, fields):
        asyncio.run(put_and_get(fields["client"], b"key", b"value"))
        with grpc.insecure_channel(fields["client"]) as channel:
            health: Any = health_pb2_grpc.HealthStub(channel)
            answer = health.Check(health_pb2.HealthCheckRequest())
            assert answer.status == health_pb2.HealthCheckResponse.SERVING
            operator: Any = AdminStub(channel)
            status = operator.Status(wire.StatusRequest())
            assert (status.ready, status.accepting, status.problem, status.revision) == (True, True, "", 2)
            assert status.members[0].connected
            request = reflection_pb2.ServerReflectionRequest(list_services="")
            reflection: Any = reflection_pb2_grpc.ServerReflectionStub(channel)
            (listed,) = reflection.ServerReflectionInfo(iter([request]))
            names = {service.name for service in listed.list_services_response.service}
            assert {"synod.v1.Session", "synod.v1.Admin", "grpc.health.v1.Health"} <= names
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            with urllib.request.urlopen(f"http://{fields['metrics']}/metrics") as response:
                text = response.read().decode()
            if "synod_ready 1.0" in text and "synod_revision 2.0" in text:
                break
            assert time.monotonic() < deadline, text
            time.sleep(0.05)
        for name in ("synod_turns_total", "synod_sync_seconds_bucket", "synod_operations_applied_total"):
            assert f"\n{name}" in text


def test_faults_are_refused_unless_they_were_enabled(configuration):
    with (
        serving("--config", configuration, "--bootstrap") as (_, fields),
        grpc.insecure_channel(fields["client"]) as channel,
    ):
        with pytest.raises(grpc.RpcError) as refused:
            AdminStub(channel).InjectFaults(wire.InjectFaultsRequest(disk_full=True))
        assert refused.value.code() == grpc.StatusCode.PERMISSION_DENIED
        asyncio.run(put_and_get(fields["client"], b"key", b"value"))


def error_line(result: subprocess.CompletedProcess[str]) -> str:
    """Return the single error line of a failed start. It is JSON if the log format had been loaded."""
    (line,) = result.stderr.splitlines()
    assert not result.stdout
    if line.startswith("Error: "):
        return line
    problem: str = json.loads(line)["problem"]
    return problem


@pytest.mark.replica_failure("status 2")
def test_a_configuration_can_be_checked_without_starting(configuration, tmp_path):
    result = synod("serve", "--config", configuration, "--check-config")
    assert (result.returncode, result.stderr) == (0, "")
    assert "is valid" in result.stdout
    result = synod("serve", "--config", configuration, "--set", "listen.peer=nowhere", "--check-config")
    assert result.returncode == 2
    assert error_line(result).startswith("Error: listen.peer: ")
    result = synod("serve", "--config", configuration, "--protocol", "paxish")
    assert result.returncode == 2
    assert "multipaxos" in error_line(result)
    assert not (tmp_path / "data").exists()


@pytest.mark.replica_failure("status 2")
def test_an_unformatted_directory_is_not_served(configuration):
    result = synod("serve", "--config", configuration)
    assert result.returncode == 2
    assert "--bootstrap" in error_line(result)


@pytest.mark.replica_failure("status 2")
def test_a_sole_founder_is_not_founded_by_a_standing_setting(configuration, tmp_path):
    configuration.write_text(f"bootstrap = true\n{configuration.read_text()}")
    result = synod("serve", "--config", configuration)
    assert (result.returncode, (tmp_path / "data").exists()) == (2, False)
    assert "does not found a cluster of one member" in error_line(result)
    assert synod("format", "--config", configuration).returncode == 0
    with serving("--config", configuration) as (_, fields):
        asyncio.run(put_and_get(fields["client"], b"key", b"value"))


def test_a_directory_is_formatted_only_once(configuration):
    result = synod("format", "--config", configuration)
    assert (result.returncode, result.stderr) == (0, "")
    assert "formatted" in result.stdout
    result = synod("format", "--config", configuration)
    assert result.returncode == 2
    assert "already formatted" in error_line(result)
    with serving("--config", configuration):
        pass


@pytest.mark.replica_failure("status 3")
def test_a_port_in_use_has_its_own_exit_status(configuration):
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        result = synod("serve", "--config", configuration, "--bootstrap", "--set", f"listen.client={address}")
    assert result.returncode == 3
    assert f"listen.client: cannot listen on {address}" in result.stderr.splitlines()[-1]


@pytest.mark.replica_failure("status 2")
def test_an_unwritable_data_directory_is_a_one_line_error(configuration, tmp_path):
    (tmp_path / "file").touch()
    result = synod("serve", "--config", configuration, "--bootstrap", "--data", tmp_path / "file" / "data")
    assert result.returncode == 2
    assert "file/data: cannot be formatted: " in error_line(result)


@pytest.mark.parametrize("operation", [kv.Get(b"x")])
def test_a_stopping_replica_notifies_its_client_streams(configuration, operation):
    async def stop_and_read_closing(process: subprocess.Popen[str], address: str) -> wire.Closing | None:
        async with await RawSession.open(address) as session:
            await session.read(operation)
            process.send_signal(signal.SIGTERM)
            return await session.ended()

    with serving("--config", configuration, "--bootstrap") as (process, fields):
        closing = asyncio.run(stop_and_read_closing(process, fields["client"]))
        assert closing is not None
        assert closing.code == wire.Code.UNAVAILABLE
        assert process.wait(WAIT_TIMEOUT_S) == 0


def test_sighup_reloads_the_configuration_and_logs_what_changed(configuration, tmp_path):
    key = tmp_path / "tokens.toml"
    key.write_text("tokens = []\n")
    key.chmod(0o644)
    text = configuration.read_text()
    with serving("--config", configuration, "--bootstrap") as (process, fields):
        asyncio.run(put_and_get(fields["client"], b"key", b"value"))
        assert process.stderr is not None
        lines = map(json.loads, process.stderr)
        configuration.write_text("this is not TOML")
        process.send_signal(signal.SIGHUP)
        assert "is not TOML" in next(line for line in lines if "not reloaded" in line["event"])["problem"]
        configuration.write_text(
            text.replace(
                '[log]\nformat = "json"',
                '[log]\nformat = "json"\nlevel = "debug"\n[compaction]\nkeep_revisions = 1\nevery_s = 0.1',
            ).replace("[listen]", f'[security]\ntokens = "{key}"\n[limits]\nwatches_max = 7\n[listen]')
        )
        process.send_signal(signal.SIGHUP)
        read = next(line for line in lines if line["event"] == "configuration reloaded")
        assert read["changed"] == ["compaction", "log"]
        assert read["at_the_next_start"] == ["security", "limits"]
        asyncio.run(put_and_get(fields["client"], b"key", b"again"))
        assert next(line for line in lines if line["event"] == "compaction")["revision"] == 2
    with serving("--config", configuration) as (process, fields):
        assert process.stderr is not None
        warning = next(line for line in map(json.loads, process.stderr) if "a secret file is readable" in line["event"])
        assert (warning["file"], warning["mode"]) == (str(key), "0644")


def test_sighup_during_the_start_reloads_later_and_an_edited_protocol_names_the_command(configuration):
    hang_up = "import os, signal; from synod.cli import main, serve; load = serve._load; "
    hang_up += "serve._load = lambda flags: (os.kill(os.getpid(), signal.SIGHUP), load(flags))[1]; main()"
    with serving("--config", configuration, "--bootstrap", program=[sys.executable, "-c", hang_up]) as (process, _):
        lines = map(json.loads, process.stderr)
        assert next(line for line in lines if line["event"] == "configuration reloaded")["changed"] == []
        configuration.write_text(configuration.read_text() + "[protocol.options]\nheartbeat_s = 0.07\n")
        process.send_signal(signal.SIGHUP)
        assert "synod protocol switch" in next(line for line in lines if "is ignored" in line["event"])["remedy"]
        assert next(line for line in lines if line["event"] == "configuration reloaded")["at_the_next_start"] == []


@pytest.mark.replica_failure("status 2")
def test_with_json_logs_a_fatal_error_is_json_too(configuration):
    with serving("--config", configuration, "--bootstrap"):
        other = synod("serve", "--config", configuration, "--set", "log.announce=false")
    assert other.returncode != 0
    assert other.stdout == ""
    last = [json.loads(line) for line in other.stderr.splitlines()][-1]
    assert last["event"] == "fatal error"
    assert last["exit_status"] == other.returncode


def test_a_serving_replica_loads_only_its_command_from_the_upper_packages(configuration, tmp_path):
    listing = tmp_path / "modules"
    program = (
        "import sys; from synod.cli import main; "
        f"listing = open({str(listing)!r}, 'w', buffering=1); print(*sys.modules, file=listing); "
        "sys.addaudithook(lambda event, details: event == 'import' and print(details[0], file=listing)); main()"
    )
    with (
        serving("--config", configuration, "--bootstrap", program=(sys.executable, "-c", program)) as (_, fields),
        connect(fields["client"], timeout_s=WAIT_TIMEOUT_S) as store,
    ):
        store.put("key", "value")
    loaded = {".".join(name.split(".")[:2]) for name in listing.read_text().split()}
    assert "replica.node" in loaded
    assert "rich.style" not in loaded
    assert {name for name in loaded if name.startswith(("synod.", "deploy", "bench"))} == {"synod.cli"}


def test_a_wall_clock_jump_expires_no_lease_and_does_not_stop_the_replica(configuration, tmp_path):
    """Only the replica's process sees the jumps: its clock is offset by the seconds in a file."""
    offset = tmp_path / "offset"
    offset.write_text("0")
    program = (
        f"import time; date = time.time; time.time = lambda: date() + float(open({str(offset)!r}).read()); "
        "from synod.cli import main; main()"
    )
    with (
        serving("--config", configuration, "--bootstrap", program=(sys.executable, "-c", program)) as (process, fields),
        connect(fields["client"], timeout_s=WAIT_TIMEOUT_S) as store,
    ):
        with store.lease(60.0) as held:
            store.put("held", "value", lease=held.id)
            for jump in ("86400", "-86400", "0"):
                (tmp_path / "next").write_text(jump)
                (tmp_path / "next").replace(offset)  # atomically, or the replica could read an empty file
                store.put("key", jump)
                item = store.get("held")
                assert item is not None
                assert item.value == b"value"
        assert process.poll() is None
