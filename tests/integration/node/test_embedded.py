"""Tests of the embedded replica behind the ``memory:`` and ``file:PATH`` URLs."""

import asyncio
import os
import tarfile
import threading
from pathlib import Path

import pytest

from replica.client import connect
from replica.client.errors import InvalidArgument, Unavailable
from replica.client.port import PortOptions, StreamLost
from replica.kv import batches
from replica.kv import operations as kv
from replica.last_release import LAST_RELEASE_LEVEL
from replica.node.embedded import MEMORY_LOG_POSITIONS_MAX, EmbeddedPort, MemoryReplica, file_port, memory_port
from replica.node.startup import open_data
from replica.storage.data_directory import EMBEDDED_FORMAT, read_identity
from replica.storage.upgrade import LEVEL_OF_FORMAT, Holds, merge_holds
from replica.wire import typed as wire
from tests import formats

pytestmark = pytest.mark.heavy

OPTIONS = PortOptions()


def hello() -> wire.Hello:
    """Return the handshake of a new client."""
    return wire.Hello(wire_version=wire.WIRE_VERSION, nonce=os.urandom(16))


async def open_stream(port: EmbeddedPort, handshake: wire.Hello | None = None):
    stream = await port.attach(port.endpoints[0], handshake or hello())
    frame = await stream.receive()
    return stream, frame.welcome


async def put(stream, sequence: int, key: bytes, value: bytes) -> int:
    operations = batches.encode_operations([kv.Put(key, value)])
    batch = wire.Run(first_sequence=sequence, count=1, acknowledged=sequence - 1, operations=operations)
    await stream.send(wire.ClientFrame(runs=[batch]))
    (result,) = (await stream.receive()).results
    (written,) = batches.decode_results(result.results, 1)
    assert isinstance(written, kv.Written), written
    return written.revision


async def get(stream, key: bytes) -> bytes | None:
    read = wire.Read(id=1, count=1, operations=batches.encode_operations([kv.Get(key)]))
    await stream.send(wire.ClientFrame(reads=[read]))
    (result,) = (await stream.receive()).read_results
    (got,) = batches.decode_results(result.results, 1)
    assert isinstance(got, kv.Got), got
    return None if got.item is None else got.item.value


async def test_a_memory_store_starts_empty_and_ends_with_its_port():
    for _ in range(2):
        port = memory_port("memory:", OPTIONS)
        stream, welcome = await open_stream(port)
        assert (welcome.protocol, welcome.exactly_once) == ("null", True)
        assert await get(stream, b"key") is None
        assert await put(stream, 1, b"key", b"value") == 1
        assert await get(stream, b"key") == b"value"
        status = await port.status(port.endpoints[0])
        assert (status.ready, status.revision, status.durability) == (True, 1, "none")
        await port.close()
        with pytest.raises(StreamLost):
            await port.attach(port.endpoints[0], hello())
        with pytest.raises(StreamLost):
            await stream.send(wire.ClientFrame())


async def test_a_file_store_keeps_its_data_when_reopened(tmp_path):
    url = f"file:{tmp_path}/store"
    session = 0
    for number in range(3):
        port = file_port(url, OPTIONS)
        again = wire.Hello(wire_version=wire.WIRE_VERSION, session=session) if session else hello()
        stream, welcome = await open_stream(port, again)
        session = welcome.session
        assert await put(stream, number + 1, b"key%d" % number, b"value") == number + 1
        for earlier in range(number + 1):
            assert await get(stream, b"key%d" % earlier) == b"value"
        await port.close()


async def test_a_file_that_is_open_already_is_not_opened_twice(tmp_path):
    first, second = (file_port(f"file:{tmp_path}/store", OPTIONS) for _ in range(2))
    await open_stream(first)
    with pytest.raises(StreamLost, match="in use by this process"):
        await second.attach(second.endpoints[0], hello())
    await first.close()
    await open_stream(second)
    await second.close()


@pytest.fixture
def slow_disk(monkeypatch):
    """Block the opening of data directories until the yielded event is set."""
    free = threading.Event()

    def open_slowly(config):
        assert free.wait(60)
        return open_data(config)

    monkeypatch.setattr("replica.node.persistence.replica_storage.open_data", open_slowly)
    yield free
    free.set()


def test_a_slow_open_continues_for_the_next_attempt(tmp_path, slow_disk):
    with connect(f"file:{tmp_path}/store", stall_s=0.05) as store:
        for _ in range(2):
            with pytest.raises(Unavailable, match="no connection within"):
                store.put("key", "early", timeout_s=0.3)
        slow_disk.set()
        store.put("key", "late", timeout_s=60)
        assert store.get("key").value == b"late"


def test_a_store_that_was_closed_while_it_opened_is_not_locked(tmp_path, slow_disk):
    url = f"file:{tmp_path}/store"
    store = connect(url, stall_s=0.05)
    with pytest.raises(Unavailable):
        store.put("key", "value", timeout_s=0.2)
    closing = threading.Thread(target=store.close)
    closing.start()
    slow_disk.set()
    closing.join()
    with connect(url) as again:
        assert again.get("key", timeout_s=60) is None


def test_a_loop_that_ended_while_a_store_opened_leaves_no_lock(tmp_path, slow_disk):
    url = f"file:{tmp_path}/store"

    async def give_up() -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(file_port(url, OPTIONS).attach("", hello()), 0.1)

    asyncio.run(give_up())
    slow_disk.set()
    for thread in threading.enumerate():
        if thread.name.startswith("synod-open"):
            thread.join()
    with connect(url) as store:
        store.put("key", "value", timeout_s=60)


async def test_an_unrelated_directory_is_left_untouched(tmp_path):
    (tmp_path / "notes.txt").write_text("mine")
    port = file_port(f"file:{tmp_path}", OPTIONS)
    with pytest.raises(StreamLost, match="not empty"):
        await port.attach(port.endpoints[0], hello())
    assert sorted(os.listdir(tmp_path)) == ["notes.txt"]


async def test_the_log_of_a_memory_store_is_bounded():
    port = memory_port("memory:", OPTIONS)
    stream, _ = await open_stream(port)
    for number in range(2 * MEMORY_LOG_POSITIONS_MAX + 10):
        await put(stream, number + 1, b"key", b"%d" % number)
    assert port._starting is not None
    replica = port._starting.result()
    assert isinstance(replica, MemoryReplica)
    frontier = replica.engine.driver.manifest.frontier
    assert isinstance(frontier, int)
    assert frontier >= MEMORY_LOG_POSITIONS_MAX
    assert await get(stream, b"key") == b"%d" % (2 * MEMORY_LOG_POSITIONS_MAX + 9)
    await port.close()


async def test_several_streams_share_the_store():
    port = memory_port("memory:", OPTIONS)
    first, _ = await open_stream(port)
    second, _ = await open_stream(port)
    await put(first, 1, b"key", b"of the first")
    assert await get(second, b"key") == b"of the first"
    await first.close()
    assert await put(second, 1, b"key", b"of the second") == 2
    await port.close()


def test_a_port_belongs_to_the_loop_that_used_it_first():
    port = memory_port("memory:", OPTIONS)
    asyncio.run(open_stream(port))
    with pytest.raises(StreamLost, match="connect again"):
        asyncio.run(open_stream(port))


@pytest.mark.parametrize("url", ["file:", "file:?durability=none", "file:/x?durability=maybe", "file:/x?colour=red"])
def test_an_invalid_url_is_rejected(url):
    with pytest.raises(InvalidArgument, match="file:PATH"):
        file_port(url, OPTIONS)
    with pytest.raises(InvalidArgument, match="nothing follows"):
        memory_port("memory:name", OPTIONS)


def test_a_deleted_expiring_key_leaves_no_lease_in_a_file_store(tmp_path):
    with connect(f"file:{tmp_path}") as store:
        store.put("key", "value", ttl_s=3600)
        store.delete("key")
        assert store.leases() == []


@pytest.mark.parametrize("held", [False, True])
def test_an_old_store_rises_to_the_last_releases_level_unless_it_is_held(tmp_path, held):
    with tarfile.open(Path(formats.__file__).parent / "7.tar.xz") as packed:
        packed.extractall(tmp_path, filter="data")
    if held:
        merge_holds(tmp_path / "data", Holds.at(3))
    with connect(f"file:{tmp_path}/data") as store:
        store.put("key", "value")
        assert store.auth.whoami().feature_level == (3 if held else LAST_RELEASE_LEVEL)


@pytest.mark.parametrize("created_format", [7, EMBEDDED_FORMAT])
def test_a_store_rises_no_higher_than_the_last_release_when_later_levels_exist(tmp_path, monkeypatch, created_format):
    monkeypatch.setattr("replica.storage.recovery.EMBEDDED_FORMAT", created_format)
    for module in ("recovery", "data_directory"):
        monkeypatch.setattr(f"replica.storage.{module}.FORMAT_VERSION", EMBEDDED_FORMAT + 1)
    monkeypatch.setitem(LEVEL_OF_FORMAT, EMBEDDED_FORMAT + 1, LAST_RELEASE_LEVEL + 1)
    monkeypatch.setattr("replica.node.peers.features.SUPPORTED_LEVEL", LAST_RELEASE_LEVEL + 1)
    with connect(f"file:{tmp_path}") as store:
        store.put("key", "value")
        assert store.auth.whoami().feature_level == LAST_RELEASE_LEVEL
    assert LEVEL_OF_FORMAT[read_identity(tmp_path).format] == LEVEL_OF_FORMAT[EMBEDDED_FORMAT] == LAST_RELEASE_LEVEL
