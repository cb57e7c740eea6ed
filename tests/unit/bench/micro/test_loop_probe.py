"""The probe of an event loop counts the CPU time of an iteration, and not its waits."""

import socket
import subprocess
import sys

import pytest

from bench.micro.everyday.loop_probe import probing_loops

SERVER = """
import socket, sys, time
from replica.rpc import frames

connection, _ = socket.socket(fileno=int(sys.argv[1])).accept()
acknowledgment = frames.frame(frames.PING, frames.ACK, 0, bytes(8))
ping = frames.frame(frames.PING, 0, 0, bytes(8))

def answer():
    received = b""
    while not received.endswith(ping):
        received += connection.recv(1000) or sys.exit()
    connection.sendall(frames.settings({}) + acknowledgment)

answer()
sys.stdin.readline()
until = time.thread_time() + float(sys.argv[2])
while time.thread_time() < until:
    pass
time.sleep(float(sys.argv[3]))
print(flush=True)
while True:
    answer()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="reads the CPU time of another process's thread in /proc")
@pytest.mark.parametrize(("busy_s", "asleep_s"), [(0.2, 0), (0.02, 0.3)])
def test_an_iteration_is_measured_by_its_cpu_time(busy_s, asleep_s):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-c", SERVER, *map(str, (listener.fileno(), busy_s, asleep_s))]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with (
            subprocess.Popen(command, pass_fds=[listener.fileno()], **pipes) as server,
            probing_loops({server.pid: f"127.0.0.1:{listener.getsockname()[1]}"}) as longest_s,
        ):
            server.stdin.write(b"\n")
            server.stdin.flush()
            server.stdout.readline()
    assert longest_s == [pytest.approx(busy_s, abs=0.05)]
    assert longest_s[0] > busy_s / 2
