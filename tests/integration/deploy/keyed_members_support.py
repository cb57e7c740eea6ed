"""The helpers that `test_keyed_members` shares with other tests."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Self

import pytest

from deploy import Cluster
from replica.client import NotCommitted, SynodError, connect

KEYS = 20

PAUSE_S = 0.01
"""Pause between writes: the test needs progress, not throughput."""


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "cluster"
    if Cluster.exists(tmp_path / "cluster"):
        Cluster.open(tmp_path / "cluster").down(timeout_s=5.0)


class Load:
    """Writes ever higher numbers under a few keys, and remembers what was acknowledged."""

    def __init__(self, endpoints: list[str]) -> None:
        self.acknowledged: dict[str, int] = {}
        self.unknown: dict[str, set[int]] = {}
        self.count = 0
        self.longest_s = 0.0
        """Between two acknowledgements."""
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(",".join(endpoints),))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _run(self, endpoints: str) -> None:
        with connect(endpoints, timeout_s=60.0) as store:
            number, last = 0, time.monotonic()
            while not self._over.is_set():
                time.sleep(PAUSE_S)
                number += 1
                key = f"key {number % KEYS}"
                try:
                    store.put(key, b"%d" % number)
                except NotCommitted:
                    continue
                except SynodError:
                    self.unknown.setdefault(key, set()).add(number)
                else:
                    self.acknowledged[key] = number
                    self.count += 1
                    self.longest_s = max(self.longest_s, time.monotonic() - last)
                    last = time.monotonic()

    def await_more(self, timeout_s: float = 60.0) -> None:
        """Wait until further writes are acknowledged."""
        deadline, before = time.monotonic() + timeout_s, self.count
        while self.count < before + KEYS:
            assert time.monotonic() < deadline, f"no writes within {timeout_s} s"
            time.sleep(0.02)

    def check(self, endpoints: list[str]) -> None:
        """Assert that each key has its last acknowledged value, or that of a write with an unknown outcome."""
        with connect(",".join(endpoints), timeout_s=60.0) as store:
            for key, number in self.acknowledged.items():
                item = store.get(key)
                assert item is not None, key
                assert int(item.value) in {number, *self.unknown.get(key, ())}, key
