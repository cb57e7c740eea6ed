"""What an operator sees of a console: probes, metrics, the access log, renewed certificates, and draining."""

import asyncio
import json
import re
import signal
import socket
import ssl
from pathlib import Path

import httpx
import pytest
from prometheus_client import generate_latest

from deploy.security.certificates import CertificateAuthority
from synod.datasets.content import Unavailable
from tests.integration.access.support import console_client, post_form
from tests.support.mlflow import console_process
from tests.support.mlflow_routes import API, FILES
from tests.support.nodes import eventually, free_addresses, nodes

MONITORING = Path(__file__).parents[3] / "docs/reference/metrics.md"


@pytest.mark.heavy
async def test_readiness_follows_the_replicas_and_needs_no_credential(tmp_path, monkeypatch):
    def fail(_path):
        raise Unavailable("the bucket does not answer")

    async def probes():
        responses = [await client.get(path, headers={"host": "10.0.0.7"}) for path in ("/health", "/ready")]
        return [(response.status_code, response.text) for response in responses]

    monkeypatch.setattr("synod.console.monitoring.readiness.CHECK_TIMEOUT_S", 60)
    (tokens := tmp_path / "tokens.toml").write_text(f'[[tokens]]\nname = "a"\nsha256 = "{"a" * 64}"\nrole = "read"\n')
    async with nodes(tmp_path, 3, security__tokens=str(tokens)) as cluster:
        endpoints = ",".join(address for _, address in cluster.members.values())
        async with console_client(endpoints, tmp_path / "root") as client:
            root, sample = client.app.state.artifacts, client.app.state.metrics.registry.get_sample_value
            root.stat = fail
            assert await probes() == [(200, "OK"), (503, "no replica is serving")]
            await cluster.start(1)  # without a quorum
            assert (await probes())[1] == (503, "no replica is serving")
            await cluster.start(2, 3)
            await cluster.ready()
            while (await probes())[1] != (503, "the artifact root is unreachable"):  # noqa: ASYNC110 - a poll
                await asyncio.sleep(0.01)
            del root.stat
            assert await probes() == [(200, "OK")] * 2
            root.stat = fail
            assert await probes() == [(200, "OK")] * 2
            assert sample("synod_console_check_passing", {"check": "artifacts"}) == 0
            await cluster.stop()
            assert await probes() == [(200, "OK"), (503, "no replica is serving")]
            assert sample("synod_console_ready") == 0


@pytest.mark.heavy
@pytest.mark.parametrize("survivors", [1, 2])
async def test_a_console_that_cannot_follow_a_recovery_is_not_ready(tmp_path, monkeypatch, survivors):
    monkeypatch.setattr("synod.console.monitoring.readiness.CHECK_TIMEOUT_S", 60)
    async with nodes(tmp_path / "old") as old, nodes(tmp_path / "new", cluster="recovered") as new:
        await old.start()
        await old.ready()
        endpoints = ",".join(address for _, address in old.members.values())
        async with console_client(endpoints, tmp_path / "root") as client:
            assert (await client.get("/runs")).status_code == 200
            view = client.app.state.callers.anonymous.metadata.store._view
            await old.stop()
            new.members = dict(list(old.members.items())[:survivors])
            await new.start()
            await eventually(lambda: all(node.housekeeper.ready for node in new.running.values()), "the new cluster")
            await eventually(lambda: len(view.foreign) == survivors, "the idle connection finds it", 120)
            ready = await client.get("/ready")
            if survivors == 1:
                assert (ready.status_code, "restart the console" in ready.text) == (503, True)
            else:
                assert (ready.status_code, (await client.get("/runs")).status_code) == (200, 200)
        async with console_client(endpoints, tmp_path / "root") as restarted:
            assert (await restarted.get("/ready")).status_code == 200


async def test_metrics_name_routes_and_the_log_has_no_secret(secured, tmp_path, capsys):
    async with console_client(secured, tmp_path / "root", access_log=True, base_path="/lab") as client:
        client.base_url, token = client.base_url.join("/lab"), {"authorization": "Bearer write-secret"}
        for number in range(3):
            await client.get(f"/runs/{number + 1}?token=write-secret", headers=token)
            await client.put(f"{FILES}/file-{number}", headers=token)
            await client.get(f"{API}unknown-{number}", headers=token)
            await client.request(f"VERB{'S' * number}", f"/unknown-{number}%0A")
        await client.get("/ready")
        await post_form(client, "/sign-in", {"token": "read-secret"})
        exposition = generate_latest(client.app.state.metrics.registry).decode()
        (cookie,) = client.cookies.values()
    assert set(re.findall(r"synod_console_requests_total{(.*)} 3.0", exposition)) == {
        'method="GET",route="/runs/{id:int}",status="404"',
        f'method="PUT",route="{FILES}/{{path:path}}",status="200"',
        'method="GET",route="other",status="404"',
        'method="other",route="other",status="404"',
    }
    names = set(re.findall(r"# TYPE (synod_\w+)(?<!_created) ", exposition))
    assert names == set(re.findall(r"`(synod_console_\w+)", MONITORING.read_text()))

    log = [line for line in capsys.readouterr().err.splitlines() if line.startswith('{"time"')]
    assert not [line for line in log if "secret" in line or cookie in line]
    entries = [(each["user"], each["path"], each["status"]) for each in map(json.loads, log)]
    assert (len(entries), entries[0], entries[-1]) == (
        14,
        ("token:write", "/runs/1", 404),
        ("token:read", "/sign-in", 303),
    )


@pytest.mark.heavy
async def test_a_console_reloads_its_certificate_and_drains(secured, tmp_path):
    ca = CertificateAuthority(tmp_path / "certificates")
    files, (metrics,) = ca.replica(1, ("127.0.0.1",)), free_addresses(1)
    context = ssl.create_default_context(cafile=files.authority)
    options = ["--certificate", files.certificate, "--key", files.key, "--metrics-listen", metrics]
    options += ["--drain-delay", "300", "--drain-timeout", "300"]

    def connect():
        return context.wrap_socket(socket.create_connection(address), server_hostname="127.0.0.1")

    def serial_number():
        with connect() as connection:
            return connection.getpeercert()["serialNumber"]

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(address) == 0

    with console_process(secured, tmp_path / "root", *map(str, options)) as console:
        address = ("127.0.0.1", httpx.URL(console.url).port)
        token = {"authorization": "Bearer write-secret"}
        async with httpx.AsyncClient(
            base_url=console.url, verify=context, headers=token, timeout=60, trust_env=False
        ) as client:
            first = await asyncio.to_thread(serial_number)
            ca.replica(1, ("127.0.0.1",), renew=True)
            renewed = await asyncio.to_thread(serial_number)
            assert renewed != first
            assert 'expiry_timestamp_seconds{certificate="https"} 1.' in (await client.get(f"http://{metrics}")).text
            files.key.write_text("half written")
            assert await asyncio.to_thread(serial_number) == renewed

            begun, may_finish = asyncio.Event(), asyncio.Event()

            async def body():
                yield b"first "
                begun.set()
                await may_finish.wait()
                yield b"last"

            upload = asyncio.create_task(client.put(f"{FILES}/weights", content=body()))
            await begun.wait()
            async with client.stream("GET", "/live") as events:
                console.send_signal(signal.SIGTERM)
                while (ready := await client.get("/ready")).is_success:  # noqa: ASYNC110 - a poll
                    await asyncio.sleep(0.01)
                assert ready.text == "the console is stopping"
                created = await client.post(API + "experiments/create", json={"name": "while draining"})
                assert (created.status_code, created.headers["connection"]) == (200, "close")
                await events.aread()  # the stream ends
            console.send_signal(signal.SIGTERM)  # skips the rest of the delay
            await eventually(lambda: not is_listening(), "the port closes")
            may_finish.set()
            assert (await upload).status_code == 200
            await asyncio.to_thread(console.wait)
    assert (tmp_path / "root/weights").read_text() == "first last"
