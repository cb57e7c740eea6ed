"""Long-running differential test of the gateway against etcd.

``python -m tests.integration.gateways 10000 1 raft``: the number of requests, the seed and the protocol.
"""

import asyncio
import sys
import tempfile
from pathlib import Path

from tests.support.etcd import first_difference, running_etcd
from tests.support.nodes import nodes


async def main(count: int = 10_000, seed: int = 1, protocol: str = "multipaxos") -> int:
    """Print the first difference. Return 1 if there is one."""
    with tempfile.TemporaryDirectory() as directory:
        settings = {"etcd__enabled": True, "protocol__name": protocol}
        count_of = 1 if protocol == "null" else 3
        async with running_etcd(Path(directory)) as etcd, nodes(Path(directory), count_of, **settings) as cluster:
            await cluster.start()
            await cluster.ready()
            ours = [client for _, client in cluster.members.values()]
            found = await first_difference(etcd, ours, seed, count, large=True)
    sys.stdout.write(f"{found}\n" if found else f"{count} requests were answered alike\n")
    return found is not None


if __name__ == "__main__":
    numbers, names = sys.argv[1:3], sys.argv[3:]
    sys.exit(asyncio.run(main(*map(int, numbers), *names)))
