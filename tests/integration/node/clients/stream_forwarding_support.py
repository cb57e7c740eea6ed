"""The helpers that `test_stream_forwarding` shares with other tests."""

from __future__ import annotations

import contextlib

from replica.node.clients.access import hash_token
from tests.support.nodes import free_addresses, nodes


@contextlib.asynccontextmanager
async def behind_nat(directory, advertised=None):
    """Yield three replicas, not yet started, that advertise addresses at which nothing listens."""
    async with nodes(directory) as cluster:
        outside = dict(zip(cluster.members, advertised or free_addresses(3), strict=True))
        cluster.settings["members"] = ",".join(f"{n}={at[0]}/{outside[n]}" for n, at in cluster.members.items())
        yield cluster


async def follower_address(cluster):
    await cluster.ready()
    return f"127.0.0.1:{(await cluster.followers())[0].client_port}"


def write_tokens(path, *, role="write"):
    path.write_text(f'[[tokens]]\nname = "app"\nsha256 = "{hash_token("app")}"\nrole = "{role}"\nprefixes = ["app/"]\n')
    return str(path)
