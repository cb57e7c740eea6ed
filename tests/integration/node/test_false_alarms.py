"""A guard that strikes where nothing is wrong costs more than what it guards against: here none may."""

import asyncio
import errno
import os
from pathlib import Path

import lmdb
import pytest

from replica.node import startup as folder_module
from replica.node.availability import Condition
from replica.node.errors import EXIT_FAILED, NodeFailure
from replica.storage.recovery import Storage
from replica.storage.state import scrub
from tests.support.nodes import eventually, nodes


def out_of_files(*_arguments, **_options):
    raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


async def test_an_address_that_another_cluster_has_taken_over_stops_nobody_who_looks_for_its_member(tmp_path):
    async with nodes(tmp_path / "one") as cluster:
        await cluster.start()
        await cluster.ready()
        await cluster.stop(3)
        async with nodes(tmp_path / "other", cluster="another") as other:
            other.members[3] = cluster.members[3]
            await other.start()
            await other.housekeeper.ready()
            for node in cluster.running.values():
                await eventually(
                    lambda node=node: "WRONG_CLUSTER" in node.links.transport.peers()[3].problem, "nobody answers there"
                )
            # Also not those who are started while the stranger is the only one to answer.
            await cluster.stop(1)
            await cluster.start(1)
            await cluster.ready()
            assert not any(node.failed.done() for node in cluster.running.values())
            async with await cluster.session() as session:
                await session.put(b"key", b"value")


async def test_a_replica_that_may_open_no_more_files_does_not_take_its_state_for_damaged(tmp_path, monkeypatch):
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        await cluster.ready()
        [node] = cluster.running.values()
        async with await cluster.session() as session:
            await session.put(b"key", b"value")
            await node.snapshots.take()
            monkeypatch.setattr(scrub, "open", out_of_files, raising=False)
            await node.integrity.scrub()
            assert Condition.DAMAGED not in node.engine.availability
            assert await session.get(b"key") == b"value"


async def test_a_snapshot_is_taken_though_its_layers_cannot_be_opened_for_now(tmp_path, monkeypatch):
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        await cluster.ready()
        [node] = cluster.running.values()
        async with await cluster.session() as session:
            await session.put(b"key", b"value")
            with monkeypatch.context() as patched:
                patched.setattr("replica.storage.state.layers.lmdb.open", only_new_files())
                await node.snapshots.take()
            await session.put(b"more", b"value")
            await node.snapshots.take()
            assert await session.get(b"key") == b"value"
        await cluster.stop()
        await cluster.start()
        await cluster.ready()
        async with await cluster.session() as session:
            assert await session.get(b"more") == b"value"


def only_new_files():
    """`lmdb.open` in a process that may open no layer any more."""
    opened = lmdb.open

    def open_it(path, **options):
        if options.get("readonly") and not options.get("subdir", True):
            raise lmdb.Error(f"{path}: {os.strerror(errno.EMFILE)}")
        return opened(path, **options)

    return open_it


async def test_a_look_at_the_state_that_fails_by_itself_does_not_end_the_replica(tmp_path, monkeypatch):
    def fail(_storage):
        raise RuntimeError("something is wrong with the looking")

    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        await cluster.ready()
        [node] = cluster.running.values()
        monkeypatch.setattr(Storage, "scrub", fail)
        await node.integrity.scrub()
        assert Condition.DAMAGED not in node.engine.availability
        assert not node.failed.done()


async def test_files_are_measured_while_the_state_is_read(tmp_path, monkeypatch):
    """Reading it takes hours where it is large, and a file that is cut short can end the process at any moment."""

    async def forever(_integrity):
        reading.set()
        await asyncio.Event().wait()

    reading = asyncio.Event()
    monkeypatch.setattr("replica.node.maintenance.integrity.IntegrityMonitor.scrub", forever)
    async with nodes(tmp_path, count=1, integrity__scrub_every_s=0.01) as cluster:
        await cluster.start()
        await cluster.ready()
        [node] = cluster.running.values()
        await asyncio.wait_for(reading.wait(), 30)
        monkeypatch.setattr(node.disk.storage, "layer_files", lambda: [Path(tmp_path / "gone")])
        await eventually(lambda: Condition.DAMAGED in node.engine.availability, "nobody measures")


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EMFILE, errno.ENOMEM])
async def test_a_start_that_fails_for_want_of_something_is_worth_another(tmp_path, monkeypatch, code):
    """A supervisor leaves a replica alone whose exit status says that its configuration is wrong."""

    def fail(*_arguments, **_options):
        raise OSError(code, os.strerror(code))

    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        await cluster.ready()
        await cluster.stop()
        monkeypatch.setattr(folder_module, "open_storage", fail)
        with pytest.raises(NodeFailure) as failure:
            await cluster.start()
        assert failure.value.exit_status == EXIT_FAILED
        monkeypatch.undo()
        await cluster.start()
        await cluster.ready()
