"""The steps of docs/how-to/security.md turn on TLS in a running cluster. Run with ``-s`` to see the pauses."""

import asyncio
import subprocess
import sys
import time
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from deploy.security.certificates import CertificateAuthority
from replica.client import connect_async
from tests.support.nodes import eventually, free_addresses

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

REPLICAS = (1, 2, 3)


class Servers:
    def __init__(self, root):
        self._root, self._running, addresses = root, {}, free_addresses(6)
        self._members = {replica: addresses[2 * replica - 2 : 2 * replica] for replica in REPLICAS}
        self.endpoints = ",".join(addresses[1::2])
        ca = CertificateAuthority(root / "certs")
        self.files = {replica: ca.replica(replica, ("127.0.0.1",)) for replica in REPLICAS}

    def stop(self, replicas):
        stopping = [self._running.pop(replica) for replica in replicas if replica in self._running]
        for process in stopping:
            process.terminate()
        for process in stopping:
            process.communicate()

    def restart(self, replicas, *secured):
        self.stop(replicas)
        for replica in replicas:
            self._running[replica] = subprocess.Popen(self._command(replica, secured), stdout=subprocess.PIPE)
        for replica in replicas:
            assert any(line.startswith(b"ready") for line in self._running[replica].stdout)

    def _command(self, replica, secured):
        (peer, client), files = self._members[replica], self.files[replica]
        settings = ["bootstrap=true", "log.level=error", f"listen.peer={peer}", f"listen.client={client}"]
        for side in secured:
            names = ("certificate", "key", "authority") if side == "peer" else ("certificate", "key")
            settings += [f"security.{side}.{name}={getattr(files, name)}" for name in names]
        members = ",".join(f"{each}={'/'.join(addresses)}" for each, addresses in self._members.items())
        flags = ["--cluster=test", f"--replica={replica}", f"--members={members}", f"--data={self._root}/{replica}"]
        return [Path(sys.executable).with_name("synod"), "serve", *flags, *(f"--set={each}" for each in settings)]


@asynccontextmanager
async def counting(name, endpoints, **options):
    """Add to a counter throughout the block. No addition may fail, be lost or count twice."""
    waits, done = [], asyncio.Event()

    async def count():
        while not done.is_set():
            began = time.monotonic()
            assert (await store.add(name, 1)).value == len(waits) + 1
            waits.append(time.monotonic() - began)
            await asyncio.sleep(0.02)

    async with connect_async(endpoints, timeout_s=120, **options) as store, asyncio.TaskGroup() as group:
        group.create_task(count())
        await eventually(lambda: waits, "the first write")
        yield
        done.set()
    print(f"{name}: the longest write took {max(waits):.2f} s")  # noqa: T201


async def test_no_write_fails_while_tls_is_turned_on(tmp_path):
    servers = Servers(tmp_path)
    try:
        await asyncio.to_thread(servers.restart, REPLICAS)
        async with counting("step 1", servers.endpoints):
            await asyncio.to_thread(servers.restart, REPLICAS, "peer")
        async with AsyncExitStack() as moved:
            async with counting("steps 2 and 3", servers.endpoints):
                await asyncio.to_thread(servers.restart, [1], "peer", "client")
                authority = str(servers.files[1].authority)
                await moved.enter_async_context(counting("steps 3 and 4", servers.endpoints, tls_authority=authority))
            for replica in REPLICAS[1:]:
                await asyncio.to_thread(servers.restart, [replica], "peer", "client")
    finally:
        servers.stop(REPLICAS)
