"""Tests that clients of a release with a 250-byte key limit work against a cluster that holds longer keys."""

import asyncio
import subprocess
import sys

import pytest

from replica.client import connect_async
from replica.kv.operations import VALUE_BYTES_MAX
from tests.support.nodes import nodes
from tests.support.releases import LAST_AT_BASE_LEVEL, environment_of, released_sources

pytestmark = pytest.mark.heavy

PROGRAM = """
import sys
from replica.client import SynodError, connect

with connect(sys.argv[1], timeout_s=60) as store:
    for prefix, limit in (("nested/", 0), ("flat/", 3), ("flat/", 1), ("large/", 0)):
        try:
            print(len(list(store.range(prefix=prefix, **({"limit": limit} if limit else {})))))
        except SynodError as error:
            print("upgrade" if "upgrade the client" in str(error) else error)
"""


@pytest.mark.parametrize("reads", ["auto", "log"])
async def test_an_old_client_gets_every_key_or_an_error(tmp_path, reads):
    sources = released_sources(tmp_path / "sources", LAST_AT_BASE_LEVEL)
    # The first page has 1,000 keys, so it ends at a stem that the next two keys extend.
    nested = [(b"nested/%03d" % stem).ljust(250, b"k") + end for stem in range(340) for end in (b"", b"a", b"b")]
    flat = [(b"flat/%d" % number).ljust(250, b"k") for number in range(5)]
    large = [b"large/".ljust(250, b"k") + end for end in (b"", b"a")]
    async with nodes(tmp_path, 1, reads=reads) as cluster:
        await cluster.start()
        endpoint = cluster.members[1][1]
        async with connect_async(endpoint, timeout_s=60) as store:
            await asyncio.gather(*(store.put(key, b"") for key in nested + flat))
            await asyncio.gather(*(store.put(key, bytes(VALUE_BYTES_MAX)) for key in large))
            assert [item.key async for item in store.range(prefix="large/")] == large
        old = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-c", PROGRAM, endpoint],
            cwd=sources,
            env=environment_of(sources),
            capture_output=True,
            text=True,
            check=False,
        )
    assert old.stdout.splitlines() == [str(len(nested)), "3", "1", "upgrade"], old.stderr
