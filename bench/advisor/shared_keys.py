"""Finds the keys that the clients of several regions use, and how popular they are, by sampling a workload.

It draws keys as the load generator does, so it covers every distribution that a benchmark can have.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from functools import lru_cache
from typing import Final

import msgspec

from bench.model.request_latency import KeyClass
from bench.workloads.config import Workload
from bench.workloads.distributions import BLOCK, OperationSampler, check_sharing
from bench.workloads.sampling import KeySample

BLOCKS: Final = 16
"""Blocks of operations that are drawn for each region."""

CLASS_RATIO: Final = 2.5
"""Keys whose popularity differs by less than this factor may share a class."""

SINGLE_KEY_KINDS: Final = frozenset({"read", "write", "update", "insert", "delete", "add"})
"""The operations whose conflicts the sample describes. Of the others it has only the first key."""


def shared_key_classes(workload: Workload, regions: tuple[str, ...]) -> tuple[KeyClass, ...]:
    """Group the keys that several regions use by their popularity. Raises `WorkloadError`."""
    if workload.calls:
        return ()
    return _classes(msgspec.json.encode(workload), regions)  # a workload has dictionaries, so it cannot be hashed


@lru_cache(maxsize=8)
def _classes(encoded: bytes, regions: tuple[str, ...]) -> tuple[KeyClass, ...]:
    workload = msgspec.json.decode(encoded, type=Workload)
    check_sharing(workload, len(regions))
    # A hot spot moves for all clients alike, so it is as contended as one that stays.
    steady = msgspec.structs.replace(
        workload, distribution=msgspec.structs.replace(workload.distribution, move_every=0)
    )
    counts = [_count_keys(steady, index, len(regions)) for index in range(len(regions))]
    by_popularity = defaultdict(list)
    for key in set().union(*counts):
        draws = [counted[key] for counted in counts]
        if max(draws) < sum(draws):
            by_popularity[int(math.log(sum(draws) - 1, CLASS_RATIO))].append(draws)
    return tuple(_key_class(keys, regions) for _, keys in sorted(by_popularity.items()))


def _count_keys(workload: Workload, region: int, regions: int) -> Counter[int]:
    sample = KeySample(workload, seed=1, fraction=0.0)
    sampler = OperationSampler(workload, sample, seed=1, client=region, clients=regions, region=region, regions=regions)
    return Counter(key for block in range(BLOCKS) for key in sampler.draw(block).keys)


def _key_class(keys: list[list[int]], regions: tuple[str, ...]) -> KeyClass:
    """Describe keys, given how often each region drew each of them."""
    drawn = BLOCKS * BLOCK
    by_region = [sum(column) for column in zip(*keys, strict=True)]
    # An operation meets only the *other* draws of its key. Counting itself would make every rare key look contended.
    others = sum(sum(draws) * (sum(draws) - 1) for draws in keys) / sum(by_region)
    return KeyClass(
        shares={region: count / drawn for region, count in zip(regions, by_region, strict=True)},
        keys=sum(by_region) / others,
    )
