"""Pinned seeds and saved plans: the inputs of the tests that need a particular scenario to occur.

Any change to a protocol or to the simulator may move a scenario to another seed. A test then searches for it, which
only takes longer, and `make pins` saves the seeds at which the searches end.
"""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from replica.simulation import Plan

SEEDS_FILE = Path(__file__).with_name("seeds.json")

RENEWING = bool(os.environ.get("RENEW_PINS"))
"""True under `make pins`."""


class PinnedSeeds:
    """The candidate seeds of one test, which leaves its loop over them once its scenario has occurred."""

    def __init__(self, test: str, path: Path = SEEDS_FILE) -> None:
        self._test = test
        self._path = path
        self._current: int | None = None

    def seeds(self, count: int = 100) -> Iterator[int]:
        """Yield the pinned seed, and then the others below ``count``. Fail the test if it asks for more."""
        pinned = json.loads(self._path.read_bytes()).get(self._test, 0)
        for seed in dict.fromkeys((pinned, *range(count))):
            self._current = seed
            yield seed
        self._current = None
        pytest.fail(f"the scenario did not occur in {count} seeds")

    def plans(self, name: str) -> Iterator[Plan]:
        """Yield a saved plan, which once exposed a bug, with each candidate seed for the random choices of its run."""
        plan = msgspec.json.decode((SEEDS_FILE.parent / "plans" / f"{name}.json").read_bytes(), type=Plan)
        for seed in self.seeds():
            yield msgspec.structs.replace(plan, seed=seed)

    def save(self) -> None:
        """Pin the seed at which the search ended."""
        if self._current is not None:
            pins = json.loads(self._path.read_bytes()) | {self._test: self._current}
            self._path.write_text(json.dumps(pins, indent=2, sort_keys=True) + "\n", encoding="utf-8")
