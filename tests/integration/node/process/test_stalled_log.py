"""A replica whose output is not being read."""

import contextlib
import io
import os
import subprocess
import sys
import threading

import pytest

import synod
from replica.node.process import output
from tests.support.nodes import WAIT_TIMEOUT_S, free_addresses


def test_lines_beyond_the_backlog_are_dropped_whole_and_counted(monkeypatch, caplog):
    monkeypatch.setattr(output, "BACKLOG_CHARACTERS_MAX", 20)
    target, reads = io.StringIO(), threading.Event()
    target.flush = reads.wait
    queue = output.QueuedOutput(target)
    for number in range(10):
        print("line", number, file=queue)
    assert not queue.drain(0)
    reads.set()
    assert queue.drain(WAIT_TIMEOUT_S)
    assert target.getvalue() == "line 0\nline 1\nline 2\n"
    assert "7 lines of the log were dropped" in caplog.text


CRASHES = """
import sys
from replica.node.config import LogConfig
from replica.node.process.output import run_with_queued_output
from replica.node.telemetry.logs import configure_standard_logging

def main():
    configure_standard_logging(LogConfig(format="json"))
    sys.setswitchinterval(60)  # the exit gets ahead of other threads
    raise RuntimeError("the cause")

run_with_queued_output(main)
"""


@pytest.mark.heavy
def test_an_uncaught_exception_reaches_a_json_log():
    done = subprocess.run([sys.executable, "-c", CRASHES], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "RuntimeError: the cause" in done.stderr


@pytest.mark.heavy
def test_a_replica_serves_and_stops_while_its_pipe_is_full(tmp_path):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4096))
    os.set_blocking(writer, True)
    peer, client = free_addresses(2)
    settings = {"CLUSTER": "test", "REPLICA": "1", "DATA": str(tmp_path / "data")}
    settings |= {"MEMBERS": f"1={peer}/{client}", "LISTEN_PEER": peer, "LISTEN_CLIENT": client}
    environment = os.environ | {f"SYNOD_{name}": value for name, value in settings.items()}
    command = [sys.executable, "-m", "synod.cli", "serve", "--bootstrap"]
    with subprocess.Popen(command, env=environment, stdout=writer, stderr=writer) as replica:
        try:
            with synod.connect(client, timeout_s=2 * WAIT_TIMEOUT_S) as store:
                store.put("key", "value")
            replica.terminate()
            assert replica.wait(2 * WAIT_TIMEOUT_S) == 0
        finally:
            replica.kill()
            os.close(reader)
            os.close(writer)
