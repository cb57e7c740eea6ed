"""A console that a replica starts serves that replica, and exits with it."""

import asyncio
import json
import re
import signal
import sys

import httpx
import pytest

from tests.support.nodes import eventually, free_addresses

pytestmark = pytest.mark.heavy

pytest.importorskip("starlette", reason="needs the extra `console`")


@pytest.fixture
async def replica(tmp_path):
    """A replica of a cluster of one, as a process, and what it logs."""
    peer, client = free_addresses(2)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "synod.cli", "serve", "--cluster", "test", "--replica", "1", "--bootstrap",
        "--data", str(tmp_path / "data"), "--members", f"1={peer}/{client}", "--protocol", "null",
        "--set", f"listen.peer={peer}", "--set", f"listen.client={client}",
        "--set", "console.listen=127.0.0.1:0", "--set", "log.format=json",
        stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE,
    )  # fmt: skip
    yield process
    if process.returncode is None:
        process.kill()
    await process.wait()


async def next_address(process):
    """Return the URL that the next console logs."""
    async with asyncio.timeout(60):
        while line := await process.stderr.readline():
            found = re.search(r"The console is at (\S+)", json.loads(line).get("says", ""))
            if found:
                return found[1]
    raise AssertionError("the replica ended")


def answers(address):
    try:
        return httpx.get(address + "cluster", timeout=30).status_code == 200
    except httpx.TransportError:
        return False


@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGKILL])
async def test_a_console_begins_and_ends_with_its_replica(replica, ending):
    address = await next_address(replica)
    assert await asyncio.to_thread(answers, address)
    replica.send_signal(ending)
    await replica.wait()
    await eventually(lambda: not answers(address), "the console ends")
