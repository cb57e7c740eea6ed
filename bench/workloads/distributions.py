"""What a client asks for, drawn a block of operations at a time: kinds, keys and sizes.

Draws come from a counter-based generator (Philox, keyed by seed and client, with the number of the block as its
counter), so that any block can be drawn without those before it.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final, get_args

import msgspec
import numpy as np
import numpy.typing as npt

from bench.workloads.config import Kind, Locality, Workload, WorkloadError
from bench.workloads.sampling import Integers, KeySample, scrambler, splitmix

KINDS: Final[tuple[str, ...]] = get_args(Kind)
"""The kinds of operations; a number stands for each."""

BLOCK: Final = 256
"""Operations drawn at once."""

ZIPF_KEYS_MAX: Final = 10_000_000
"""A Zipfian choice keeps a table of all keys."""

_SIMPLE_KINDS: Final = frozenset({"read", "write", "update", "insert", "delete", "add"})
"""Those that need no more than a key and a size."""

_NONE_BEFORE: Final[Integers] = np.zeros(BLOCK, dtype=np.int64)

_UNIFORM_WIDTH: Final = 12**0.5
"""Of an interval, in standard deviations of a uniform choice from it."""


Reals = npt.NDArray[np.float64]


class Block(msgspec.Struct):
    """The numbers drawn for `BLOCK` operations, as lists."""

    kinds: list[int]
    keys: list[int]
    recorded: list[bool]
    sizes: list[int]
    extra: list[float]
    """A second draw for whatever a kind needs; empty, like `salts`, where none does."""
    salts: list[int]


@lru_cache(maxsize=4)
def _zipf_table(keys: int, exponent: float, offset: float) -> Reals:
    """Cumulated probabilities of (offset + n) ** -exponent, n from 0."""
    table = np.cumsum((offset + np.arange(keys, dtype=np.float64)) ** -exponent)
    table /= table[-1]
    return table


def check_sharing(workload: Workload, clients: int) -> None:
    """Raises `WorkloadError` when the workload cannot be made by so many clients."""
    if workload.conflict is not None and workload.keys - workload.conflict.keys < clients:
        raise WorkloadError(
            f"workload.keys: {workload.keys} keys, {workload.conflict.keys} of them shared, leave none to some of "
            f"{clients} clients"
        )
    if workload.distribution.kind == "zipfian" and workload.keys > ZIPF_KEYS_MAX:
        raise WorkloadError(f"workload.keys: a Zipfian choice is among {ZIPF_KEYS_MAX} keys at most")


class OperationSampler:
    """The draws of one client. What the arguments mean stands in `bench.workloads.operations.Stream`."""

    def __init__(
        self,
        workload: Workload,
        sample: KeySample,
        *,
        seed: int,
        client: int,
        clients: int,
        region: int,
        regions: int,
    ) -> None:
        self._workload = workload
        self._sample = sample
        self._seed = seed
        self._client = client
        self._clients = clients
        self._region = region
        self._regions = regions
        self._keys = workload.keys
        shares = workload.shares
        regular = "insert" if "insert" in shares else "create-run" if "create-run" in shares else ""
        self._regular = KINDS.index(regular) if regular else -1
        self._share = shares.get(regular, 0.0)
        others = {kind: share for kind, share in shares.items() if kind != regular}
        total = sum(others.values())
        self._others = np.array([KINDS.index(kind) for kind in others] or [self._regular], dtype=np.int64)
        self._edges = np.cumsum([share / total for share in others.values()]) if others else np.array([1.0])
        self._phase = (splitmix(seed * 31 + client) >> 11) / (1 << 53)
        self._multiplier = scrambler(self._keys)
        self._elaborate = not shares.keys() <= _SIMPLE_KINDS
        self._generator = np.random.Generator(np.random.Philox(key=(seed & ((1 << 64) - 1)) << 64 | client))
        self._unused: Any = self._generator.bit_generator.state

    def regular_before(self, number: int) -> int:
        """How many inserts (or created runs) there are among the operations before ``number``."""
        return int(number * self._share + self._phase)

    def place_of(self, ordinal: int) -> int:
        """Which operation the insert (or creation) of that ordinal is."""
        index = int((ordinal + 1 - self._phase) / self._share) - 1
        while self.regular_before(index + 1) <= ordinal:
            index += 1
        while index > 0 and self.regular_before(index) > ordinal:
            index -= 1
        return index

    def draw(self, block: int) -> Block:
        draw = self._generator_at(block)
        numbers = np.arange(block * BLOCK, (block + 1) * BLOCK, dtype=np.int64)
        chances = draw.random(BLOCK)
        if len(self._others) == 1:
            kinds = self._others.repeat(BLOCK)
        else:
            kinds = self._others[np.minimum(np.searchsorted(self._edges, chances, side="right"), len(self._others) - 1)]
        before = _NONE_BEFORE
        if self._share:
            before = np.floor(numbers * self._share + self._phase).astype(np.int64)
            after = np.floor((numbers + 1) * self._share + self._phase).astype(np.int64)
            kinds = np.where(after > before, self._regular, kinds)
        keys = self._choose(draw, numbers, before)
        if self._regular == KINDS.index("insert"):
            fresh = self._keys + before * self._clients + self._client
            keys = np.where(kinds == self._regular, fresh, keys)
        return Block(
            kinds=kinds.tolist(),
            keys=keys.tolist(),
            recorded=self._sample.holds(keys),
            sizes=self._sizes(draw),
            extra=draw.random(BLOCK).tolist() if self._elaborate else [],
            salts=draw.integers(0, 1 << 31, BLOCK).tolist() if self._elaborate else [],
        )

    def _generator_at(self, block: int) -> np.random.Generator:
        """As a new one with the counter ``block << 192`` would be; making one costs more than drawing a block."""
        self._unused["state"]["counter"][3] = block
        self._generator.bit_generator.state = self._unused
        return self._generator

    def _choose(self, draw: np.random.Generator, numbers: Integers, inserted: Integers) -> Integers:
        """A key for each operation, below ``keys`` but for ``latest``."""
        if self._workload.conflict is not None:
            return self._contended(draw, numbers)
        if self._workload.locality is not None:
            return self._local(draw, numbers, self._workload.locality)
        chosen = self._workload.distribution
        keys = self._keys
        match chosen.kind:
            case "uniform":
                result = draw.integers(0, keys, BLOCK)
            case "zipfian":
                table = _zipf_table(keys, chosen.exponent, chosen.offset)
                result = np.searchsorted(table, draw.random(BLOCK), side="right").astype(np.int64)
                if chosen.scramble:
                    result = result * self._multiplier % keys
            case "normal":
                result = np.rint(draw.normal(chosen.mean * keys, chosen.deviation * keys, BLOCK)).astype(np.int64)
            case "exponential":
                result = np.floor(draw.exponential(keys / chosen.rate, BLOCK)).astype(np.int64)
            case "ordered":
                result = numbers * self._clients + self._client
            case _:
                return self._latest(draw, inserted)
        return self._moved(result, numbers)

    def _moved(self, keys: Integers, numbers: Integers) -> Integers:
        """The hot spot is where it is at that operation; keys wrap around."""
        chosen = self._workload.distribution
        if chosen.move_every:
            keys = keys + numbers // chosen.move_every * chosen.move_by
        return keys % self._keys

    def _contended(self, draw: np.random.Generator, numbers: Integers) -> Integers:
        """A shared key with the given probability, else one of the client's own in turn."""
        conflict = self._workload.conflict
        assert conflict is not None
        own = (self._keys - conflict.keys) // self._clients
        alone = conflict.keys + self._client + self._clients * (numbers % own)
        shared = draw.integers(0, conflict.keys, BLOCK)
        return np.where(draw.random(BLOCK) * 100 < conflict.percent, shared, alone)

    def _local(self, draw: np.random.Generator, numbers: Integers, locality: Locality) -> Integers:
        mean = ((self._order().index(self._region) + 0.5) / self._regions + locality.shift) * self._keys
        deviation = locality.deviation * self._keys
        if locality.kind == "uniform":
            result = np.floor(mean + deviation * _UNIFORM_WIDTH * (draw.random(BLOCK) - 0.5))
        else:
            result = np.rint(draw.normal(mean, deviation, BLOCK))
        return self._moved(result.astype(np.int64), numbers)

    def home(self, keys: Integers) -> Integers:
        """The region that each key belongs to, by number: the one whose mean is nearest."""
        shift = self._workload.locality.shift if self._workload.locality is not None else 0.0
        places = np.floor(((keys + 0.5) / self._keys - shift) * self._regions).astype(np.int64) % self._regions
        result: Integers = np.array(self._order(), dtype=np.int64)[places]
        return result

    def _order(self) -> list[int]:
        """The regions as their keys lie side by side; those that the workload does not name come last."""
        named = self._workload.locality.order if self._workload.locality is not None else ()
        return [each for each in (*named, *range(len(named), self._regions)) if each < self._regions]

    def _latest(self, draw: np.random.Generator, inserted: Integers) -> Integers:
        """Zipfian backwards from what this client inserted last, on into the keys that were there before."""
        chosen = self._workload.distribution
        table = _zipf_table(min(self._keys, ZIPF_KEYS_MAX), chosen.exponent, chosen.offset)
        back = np.searchsorted(table, draw.random(BLOCK), side="right").astype(np.int64)
        fresh = self._keys + (inserted - 1 - back) * self._clients + self._client
        old = self._keys - 1 - (back - inserted) % self._keys
        return np.where(back < inserted, fresh, old)

    def _sizes(self, draw: np.random.Generator) -> list[int]:
        value = self._workload.value
        sizes: Any
        match value.kind:
            case "fixed":
                return [value.bytes] * BLOCK
            case "uniform":
                return [int(size) for size in draw.integers(value.minimum, value.maximum + 1, BLOCK)]
            case "normal":
                sizes = draw.normal(value.bytes, value.deviation * value.bytes, BLOCK)
            case "lognormal":
                sizes = value.bytes * draw.lognormal(0.0, value.deviation, BLOCK)
            case "exponential":
                sizes = draw.exponential(value.bytes, BLOCK)
        clipped: list[int] = np.clip(np.rint(sizes), value.minimum, value.maximum).astype(np.int64).tolist()
        return clipped
