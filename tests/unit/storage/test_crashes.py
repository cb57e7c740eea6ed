"""Killed before any change to the folder's files, or its power cut there: the state is that of some moment, whole.

A replica writes, takes snapshots and installs those of others. Somewhere on the way its process ends: no file is
renamed, removed or synced any more, and nothing that it would have done about an error is done. What the next start
finds must be what the state machine was at the position that it says, and never short of the anchor.
"""

import os
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from replica.storage.log.log import LogEnvironment
from replica.storage.recovery import Storage, format_storage
from replica.storage.snapshots.transfer import SnapshotReceiver, send
from replica.storage.state.layers import LAYOUT

from .support import abandon, anchor_of, commit_anchor, opened

KEYS = 40

CHANGES: tuple[tuple[Any, str], ...] = (
    (os, "fsync"),
    (os, "rename"),
    (os, "replace"),
    (os, "unlink"),
    (os, "mkdir"),
    (os, "rmdir"),
)


class Killed(BaseException):
    """The process is no more."""


class Process:
    """Counts what it does to files, and ends before the change that it is told."""

    def __init__(self, draw: random.Random) -> None:
        self.left = -1
        self.dead = False
        self._draw = draw

    def anchored(self) -> None:
        """An anchor has been committed: much depends on the next few changes."""
        if self._draw.random() < 0.4:
            self.left = self._draw.randrange(3)

    def changing(self, change: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*arguments: Any, **options: Any) -> Any:
            self.dead = self.dead or self.left == 0
            if self.dead:
                raise Killed
            self.left -= 1
            return change(*arguments, **options)

        return counted


@contextmanager
def process(monkeypatch: pytest.MonkeyPatch, draw: random.Random) -> Iterator[Process]:
    """A process that may be killed."""
    running = Process(draw)
    close = LogEnvironment.close

    def closing(log: LogEnvironment) -> None:
        if running.dead:
            abandon(log)
        else:
            close(log)

    with monkeypatch.context() as patch:
        for module, name in CHANGES:
            change = getattr(module, name) if name != "fsync" else lambda _descriptor: None
            patch.setattr(module, name, running.changing(change))
        patch.setattr(LogEnvironment, "close", closing)
        yield running


def state_at(position: int) -> dict[bytes, bytes]:
    """What the state machine holds there: each position writes a key or removes one."""
    state: dict[bytes, bytes] = {}
    for number in range(1, position + 1):
        key = b"%02d" % (number * 7 % KEYS)
        if number % 3:
            state[key] = b"%d" % number
        else:
            state.pop(b"%02d" % (number * 11 % KEYS), None)
    return state


def apply(storage: Storage, position: int) -> None:
    if position % 3:
        storage.state.put("data", b"%02d" % (position * 7 % KEYS), b"%d" % position)
    else:
        storage.state.delete("data", b"%02d" % (position * 11 % KEYS))
    storage.state.put("meta", b"applied", b"%d" % position)


def applied(storage: Storage) -> int:
    return int(storage.state.get("meta", b"applied") or b"0")


def frontier(storage: Storage) -> int:
    assert storage.manifest is not None
    assert isinstance(storage.manifest.frontier, int)
    return storage.manifest.frontier


def advance(storage: Storage, count: int) -> int:
    position = applied(storage)
    for _ in range(count):
        position += 1
        apply(storage, position)
    storage.state.commit()
    return position


def take_snapshot(storage: Storage, anchored: Callable[[], None] = lambda: None) -> None:
    task = storage.begin_snapshot(anchor_of(frontier=applied(storage)))
    task.write()
    commit_anchor(storage, task.manifest)
    anchored()
    storage.snapshot_taken(task.manifest)


def install(storage: Storage, data: bytes, anchored: Callable[[], None]) -> None:
    receiver = SnapshotReceiver(storage.snapshots)
    try:
        receiver.write(data)
        manifest = receiver.finish()
    finally:
        receiver._file.close()  # as the system does
    installation = storage.prepare_installation(manifest)
    commit_anchor(storage, installation.manifest)
    anchored()
    storage.adopt(installation)


def snapshot_of_peer(peer: Storage, position: int, layout: str) -> bytes:
    advance(peer, position - applied(peer))
    take_snapshot(peer)
    assert peer.manifest is not None
    source = send(peer.snapshots, peer.manifest.snapshot, layout=layout)
    data = source.read(source.total_bytes)
    while piece := source.read(1 << 20):
        data += piece
    source.close()
    return data


class Replica:
    """One folder through many lives, and what is known of it."""

    def __init__(self, path: Path, draw: random.Random) -> None:
        self.path = path
        self._draw = draw
        format_storage(path, cluster="test", replica=1, manifest=anchor_of())
        self.committed = 0
        """Up to here the state was committed on the present boot of the machine."""
        self._anchored = 0
        self._trusted = False
        self._storage: Storage | None = None

    def live(self, running: Process, peer: Storage, data: bytes) -> None:
        """Start, check what is there, and go on until the process is killed. ``data``: a snapshot of the ``peer``."""
        self._storage = storage = opened(self.path)
        position = applied(storage)
        assert dict(storage.state.scan("data", b"", b"")) == state_at(position)
        assert position >= frontier(storage) >= self._anchored
        if self._trusted:
            assert position >= self.committed
            assert not storage.state_rebuilt
        self._trusted = True
        self.committed = position
        running.left = self._draw.randrange(80)
        while True:
            if data and applied(peer) > self.committed:
                install(storage, data, running.anchored)
                data = b""
            else:
                self.committed = advance(storage, self._draw.randrange(20))
                take_snapshot(storage, running.anchored)
            self._anchored = frontier(storage)
            self.committed = applied(storage)

    def end(self, *, power_cut: bool) -> None:
        """Leave everything as it is, as the system does."""
        if self._storage is not None:
            self._storage.state.close()
            abandon(self._storage.log)
            self._storage.directory.close()
            self._storage = None
        if power_cut:
            self._trusted = False


@pytest.mark.parametrize("seed", range(4))
def test_whenever_a_replica_ends_its_state_is_whole_and_reaches_its_anchor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr("replica.storage.recovery._damage_to", lambda *_arguments: "")  # a child process each time
    draw = random.Random(seed)
    replica = Replica(tmp_path / "data", draw)
    Replica(tmp_path / "peer", draw)
    boot = 0
    with opened(tmp_path / "peer") as peer:
        for _ in range(40):
            monkeypatch.setattr("replica.storage.state.generations.boot_id", lambda boot=boot: f"boot {boot}")
            data = b""
            if draw.random() < 0.5:
                position = max(applied(peer), replica.committed) + draw.randrange(1, 30)
                data = snapshot_of_peer(peer, position, draw.choice(["", LAYOUT]))
            with process(monkeypatch, draw) as running:
                if draw.random() < 0.2:
                    running.left = draw.randrange(12)  # while it starts
                with pytest.raises(Killed):
                    replica.live(running, peer, data)
            power_cut = draw.random() < 0.3
            replica.end(power_cut=power_cut)
            boot += power_cut
