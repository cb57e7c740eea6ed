"""The helpers that `test_backup` shares with other tests."""

import asyncio
from pathlib import Path

from click.testing import CliRunner, Result

from replica.client import connect_async
from replica.storage.snapshots.backup import BackupReader
from synod.cli import main
from tests.support.nodes import Nodes

DATA = {b"key %d" % number: b"value %d" % number for number in range(5)}


async def synod(*words: object, status: int = 0) -> Result:
    result = await asyncio.to_thread(CliRunner().invoke, main, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result


def url_of(cluster: Nodes) -> str:
    return ",".join(cluster.members[replica][1] for replica in cluster.running)


def contents(file: Path) -> dict[bytes, bytes]:
    with BackupReader(file) as reader:
        return {item.key: item.value for item in reader.items()}


async def start_with_data(cluster: Nodes, **options) -> None:
    await cluster.start()
    await cluster.ready()
    async with connect_async(url_of(cluster), timeout_s=30, **options) as store:
        for key, value in {**DATA, b"deleted": b"x"}.items():
            await store.put(key, value)
        await store.delete(b"deleted")
