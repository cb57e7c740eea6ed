"""Tests whose replicas fail in every way. `tests.repository.test_replica_logs` runs them in a pytest of their own."""

import asyncio
import fcntl
import logging
import os
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from deploy import Cluster
from deploy.drivers import docker
from replica.client import connect
from replica.node.errors import DataDamaged
from tests.support.nodes import nodes
from tests.support.replica_logs.startup.sitecustomize import DIRECTORY_VARIABLE
from tests.support.trainings import local_replica_pid

SYNOD = [sys.executable, "-m", "synod.cli"]

GRPCIO_SERVER = """
import asyncio, logging, sys, grpc

async def main():
    called, ending, exiting = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def handle(request, context):
        called.set()
        if request == b"fail":
            ending.set()
            raise ValueError("planned")
        try:
            await asyncio.Future()
        finally:
            ending.set()
            await exiting.wait()

    server = grpc.aio.server()
    methods = {"Connect": grpc.unary_unary_rpc_method_handler(handle)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Peer", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        call = channel.unary_unary("/Peer/Connect")(sys.argv[2].encode())
        await called.wait()
        await server.stop(None)
        await call.code()
    await ending.wait()
    exiting.set()

logging.basicConfig()
asyncio.run(main())
"""
"""A server like the first release's. Its handler either fails, or ends in the event loop's last iteration."""


@pytest.fixture
async def engine(tmp_path):
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        yield (await cluster.leader()).engine


@pytest.fixture(scope="class")
def shared_cluster(tmp_path_factory):
    cluster = Cluster.create(tmp_path_factory.mktemp("shared") / "cluster", replicas=1, base_port=0)
    cluster.up()
    yield cluster
    cluster.down()
    cluster.remove()


async def test_assertion(engine):
    engine.log.info("below the configured level")
    pytest.fail("planned")


async def test_traceback(engine):
    engine.frame_failed(ValueError("planned"))


async def test_standard_logger():
    logging.getLogger("replica.rpc.handlers").error("the handler failed", exc_info=ValueError("planned"))


async def test_callback(engine):
    asyncio.get_running_loop().call_soon(engine.spawn, None)
    await asyncio.sleep(0)


@pytest.mark.replica_failure("another failure")
async def test_fatal_error(engine):
    engine.fail(DataDamaged("planned"))


@pytest.mark.replica_failure("planned")
async def test_opt_out(engine):
    engine.fail(ValueError("planned"))


def test_teardown(engine, request):
    request.addfinalizer(lambda: engine.frame_failed(ValueError("planned")))


class TestSharedCluster:
    def test_before(self, shared_cluster):
        assert shared_cluster.layout.replicas[0].process

    def test_foreign_kill(self, shared_cluster):
        process = shared_cluster.layout.replicas[0].process
        subprocess.run(["sh", "-c", f"kill -9 {process}"], check=True)
        os.waitpid(process, 0)

    def test_planned_kill(self, shared_cluster):
        shared_cluster.up()
        process = shared_cluster.layout.replicas[0].process
        subprocess.run([sys.executable, "-c", f"import os; os.kill({process}, 9)"], check=True)
        os.waitpid(process, 0)


def test_grandchild_with_deleted_directory(tmp_path):
    (tmp_path / "uvloop.py").write_text("raise ValueError('planned')")
    program = (
        "from deploy import Cluster; from pathlib import Path\n"
        "cluster = Cluster.create(Path('cluster').resolve(), replicas=1, base_port=0)\n"
        "try: cluster.up()\n"
        "finally: cluster.abandon()"
    )
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=environment, capture_output=True, check=False)
    assert not (tmp_path / "cluster").exists()


def test_exit_status():
    subprocess.run([*SYNOD, "serve", "--planned"], capture_output=True, check=False)


def run_grpcio_server(request):
    command = [sys.executable, "-c", GRPCIO_SERVER, "serve", request]
    return subprocess.run(command, capture_output=True, text=True, check=True).stderr


def test_grpcio_shutdown():
    assert "Traceback" in run_grpcio_server("wait")


def test_grpcio_handler():
    run_grpcio_server("fail")


def test_local_store(tmp_path):
    with connect(f"local:{tmp_path}", timeout_s=120) as store:
        store.put("key", "value")
    os.kill(local_replica_pid(tmp_path), signal.SIGABRT)
    with max(Path(os.environ[DIRECTORY_VARIABLE]).glob("*.log")).open() as log:
        fcntl.flock(log, fcntl.LOCK_SH)  # waits for its exit


@pytest.mark.docker
def test_container(tmp_path, monkeypatch):
    monkeypatch.setattr(docker, "remove_resources", lambda *_, **__: None)
    monkeypatch.setattr(docker.DockerDriver, "log_tail", lambda *_: ["Error: planned"])
    layout = SimpleNamespace(cluster="test", replicas=[SimpleNamespace(unit="test-1")], places=[])
    docker.DockerDriver().release(tmp_path, layout, wipe=True)
