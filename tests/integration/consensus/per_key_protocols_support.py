"""The helpers that `test_per_key_protocols` shares with other tests."""

from collections.abc import Callable
from typing import Any

from replica.client import AsyncStore
from replica.kv.objects import ObjectMachine
from tests.support.nodes import Nodes, eventually


def urls(cluster: Nodes, *replicas: int) -> str:
    return ",".join(cluster.members[each][1] for each in replicas or cluster.members)


def state(cluster: Nodes, replica: int) -> ObjectMachine:
    machine = cluster.running[replica].engine.state.machine
    assert isinstance(machine, ObjectMachine)
    return machine


async def ready(cluster: Nodes) -> None:
    for node in list(cluster.running.values()):
        await eventually(_is_ready(node), "a ready replica")


def _is_ready(node: Any) -> Callable[[], bool]:
    # A replica issues no session ids until both peers admit it, and the test may stop one of them next.
    return lambda: node.engine.started and node.engine.driver.voting and node.engine.driver.status().accepting


async def value(store: AsyncStore, key: str) -> bytes | None:
    item = await store.get(key)
    return None if item is None else item.value


async def converge(cluster: Nodes) -> str:
    """Wait until all replicas have the same state, and return its digest."""

    digests: list[Any] = []

    def equal() -> bool:
        digests[:] = [state(cluster, each).digest() for each in cluster.running]
        return len({(each.standing, each.digest) for each in digests}) == 1

    await eventually(equal, "equal states")
    return str(digests[0].digest)
