"""Ask etcd and the gateway the same for longer than a test may take.

``python -m tests.integration.gateways 10000 1 raft``: how many requests, the seed, the protocol.
"""

import asyncio
import sys
import tempfile
from pathlib import Path

from tests.support.etcd import difference, running_etcd
from tests.support.nodes import nodes


async def main(count: int = 10_000, seed: int = 1, protocol: str = "multipaxos") -> int:
    """Tell where they part; the exit status is 1 when they do."""
    with tempfile.TemporaryDirectory() as folder:
        settings = {"etcd__enabled": True, "protocol__name": protocol}
        count_of = 1 if protocol == "null" else 3
        async with running_etcd(Path(folder)) as etcd, nodes(Path(folder), count_of, **settings) as cluster:
            await cluster.start()
            await cluster.ready()
            ours = [client for _, client in cluster.members.values()]
            found = await difference(etcd, ours, seed, count, large=True)
    sys.stdout.write(f"{found}\n" if found else f"{count} requests were answered alike\n")
    return found is not None


if __name__ == "__main__":
    numbers, names = sys.argv[1:3], sys.argv[3:]
    sys.exit(asyncio.run(main(*map(int, numbers), *names)))
