"""A replica process frees old reference cycles although it hardly allocates."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from deploy.drivers.base import free_ports
from replica.node.process import cycles

PROGRAM = """
import gc, os, runpy, signal, weakref
from replica.node.process import cycles, main

class Connection:
    pass

def leave_an_old_cycle(replica):
    connection = Connection()
    connection.owner = connection
    weakref.finalize(connection, os.kill, os.getpid(), signal.SIGTERM)
    gc.collect()

cycles.INTERVAL_S = 0.01
main._announce = leave_an_old_cycle
runpy.run_module("synod.cli", run_name="__main__")
"""


def test_a_cycle_in_the_oldest_generation_is_freed(tmp_path):
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    flags = f"serve --bootstrap --cluster test --replica 1 --members 1={peer}/{client} --data".split()
    command = [sys.executable, "-c", PROGRAM, *flags, tmp_path / "data"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)
    assert done.returncode == 0, done.stderr
    assert "stopped" in done.stderr


async def test_the_oldest_generation_of_a_large_heap_is_skipped_until_it_has_shrunk(monkeypatch):
    blocks, generations = [cycles.BLOCKS_MAX, cycles.BLOCKS_MAX + 1], []
    monkeypatch.setattr(cycles, "INTERVAL_S", 0)
    monkeypatch.setattr(cycles, "INTERVALS_PER_FULL_COLLECTION", 2)
    monkeypatch.setattr(cycles, "sys", SimpleNamespace(getallocatedblocks=blocks.pop))
    monkeypatch.setattr(cycles, "gc", SimpleNamespace(collect=generations.append))
    with pytest.raises(IndexError):
        await cycles.collect_periodically()
    assert generations == [0, 0, 1, 0, 0, 2, 0, 0]
