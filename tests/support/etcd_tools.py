"""etcd's command-line tools and database files, for the tests of snapshots and migration."""

import asyncio
import contextlib
import hashlib
import os
import shutil
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from replica.gateways.etcd import bolt
from replica.rpc import Channel
from replica.wire.etcd import rpc_pb2 as pb
from synod.cli import main
from tests.support.etcd import call, running_etcd

needs_etcd = pytest.mark.skipif(
    not (shutil.which("etcd") and shutil.which("etcdctl")),
    reason="needs etcd and etcdctl: run `make peers`",
)


def write_database(path: Path, buckets: dict[bytes, Any], *, checksum: bool = False) -> Path:
    """Write a bbolt file; with ``checksum``, as a snapshot."""
    with path.open("wb+") as file:
        writer = bolt.Writer(file)
        for name, items in buckets.items():
            writer.begin(name)
            for key, value in items:
                writer.add(key, value)
        writer.finish()
    if checksum:
        data = path.read_bytes()
        path.write_bytes(data + hashlib.sha256(data).digest())
    return path


async def etcdctl(*arguments: Any, program: str = "etcdctl") -> bytes:
    """Run a command that must succeed, and return its output."""
    environment = {"ETCDCTL_API": "3", "PATH": os.environ["PATH"]}
    process = await asyncio.create_subprocess_exec(
        program, *map(str, arguments), stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment
    )
    out, problem = await process.communicate()
    assert not process.returncode, problem.decode()
    return out


async def synod_migrate(address: str, *arguments: Any, status: int = 0) -> Result:
    """Run ``synod migrate`` against a store, and check its exit status."""
    command = ["migrate", *map(str, arguments), "--endpoints", address, "--timeout", "30"]
    done = await asyncio.to_thread(CliRunner().invoke, main, command, catch_exceptions=False)
    assert done.exit_code == status, done.stderr
    assert "Traceback" not in done.stderr
    return done


async def save_snapshot(address: str, path: Path) -> Path:
    """Download a snapshot with etcdctl."""
    await etcdctl("--endpoints", address, "snapshot", "save", path)
    return path


@contextlib.asynccontextmanager
async def new_etcd(directory: Path, snapshot: Path | None = None) -> AsyncIterator[str]:
    """Run etcd in a new directory, empty or restored from a snapshot, and yield its address."""
    await asyncio.to_thread(directory.mkdir)
    if snapshot is not None:
        program = "etcdutl" if shutil.which("etcdutl") else "etcdctl"
        await etcdctl("snapshot", "restore", snapshot, "--data-dir", directory / "etcd", program=program)
    async with running_etcd(directory) as address:
        yield address


async def dump(address: str) -> tuple[int, list[Any]]:
    """Return the revision and all keys of a store, read through etcd's API."""
    async with Channel(address, keepalive_s=None, message_bytes_max=1 << 30) as channel:
        found = await call(channel, "KV/Range", pb.RangeRequest(key=b"\x00", range_end=b"\x00"), pb.RangeResponse)
        return found.header.revision, list(found.kvs)
