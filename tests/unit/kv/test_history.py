"""The key cache adds no work to a collection of reference cycles, which blocks the main loop."""

import gc

import pytest

from replica.kv.memory import MemoryStore
from replica.kv.operations import Get, Put
from tests.unit.kv.support import Replica

KEYS = 4000


def count_tracked_objects():
    for _ in range(2):  # a nested tuple may take two passes
        gc.collect()
    return len(gc.get_objects())


@pytest.mark.parametrize(
    "operation",
    [Get, lambda key: Put(key, b"value"), lambda key: Put(key, b"value", if_revision=0)],
    ids=["get", "put", "create"],
)
def test_the_collector_does_not_track_cached_keys(operation):
    replica = Replica(MemoryStore())
    before = count_tracked_objects()
    for first in range(0, KEYS, 100):
        replica.do(*(operation(b"%08d" % number) for number in range(first, first + 100)))
    replica.machine.history.flush()
    assert len(replica.machine.history._cache) == KEYS
    assert count_tracked_objects() - before < KEYS / 4
