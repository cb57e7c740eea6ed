"""The helpers that `test_auth` shares with other tests."""

import asyncio
import contextlib
import shlex

from click.testing import CliRunner

from replica.client import MaybeCommitted
from replica.kv.features import LEVEL_3
from replica.transport import LinkFault
from synod.cli import main
from tests.integration.node.security_support import client
from tests.support.nodes import eventually, nodes, state_of


async def ready(cluster):
    await cluster.ready()
    await eventually(lambda: all(node.engine.features.level >= LEVEL_3 for node in cluster.running.values()), "level 3")


async def secure(cluster, password=None, **options):
    """Enable authentication. Return tokens of root, and of ada, who may read and write app/."""
    await ready(cluster)
    async with client(cluster, **options) as store:
        auth = store.auth
        await asyncio.gather(auth.add_user("root"), auth.add_user("ada", password), auth.add_role("app"))
        await asyncio.gather(auth.grant_role("root", "root"), auth.grant_role("ada", "app"))
        await auth.grant_permission("app", "readwrite", prefix="app/")
        tokens = [await auth.create_token(f"{name}'s", user=name) for name in ("root", "ada")]
        with contextlib.suppress(MaybeCommitted):  # an anonymous retry, after a stall, is denied
            await auth.enable()
    await eventually(lambda: all(state_of(node).auth.enabled for node in cluster.running.values()), "auth everywhere")
    return tokens


def partition(cluster, node, *, blocked=True):
    """Cut a replica off from the others, or heal all links."""
    for other in cluster.running.values():
        peers = set(cluster.running) - {node.config.replica} if other is node else {node.config.replica}
        other.links.transport.set_faults(dict.fromkeys(peers, LinkFault(blocked=True)) if blocked else {}, heal=True)


@contextlib.asynccontextmanager
async def single(tmp_path, **settings):
    async with nodes(tmp_path, 1, **settings) as cluster:
        await cluster.start()
        await ready(cluster)
        yield cluster, cluster.running[1]


async def synod(endpoints, line, stdin=None, *, status=0, **variables):
    """Run a command with the given ``SYNOD_*`` variables. Return its output, or its errors if it must fail."""
    environment = {f"SYNOD_{name.upper()}": value for name, value in {"endpoints": endpoints, **variables}.items()}
    result = await asyncio.to_thread(CliRunner().invoke, main, [*shlex.split(line), "--timeout=30"], stdin, environment)
    assert result.exit_code == status, (result.output, result.exception)
    return result.stderr if status else result.stdout.strip()
