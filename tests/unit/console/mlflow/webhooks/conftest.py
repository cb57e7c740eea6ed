"""A store, two receivers, and consoles that come and go."""

import asyncio

import pytest
from click.testing import CliRunner

from replica.client import connect_async
from synod.cli import main
from synod.console.mlflow.webhooks import worker
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.webhooks.queue import read_status
from tests.integration.access.support import console_client
from tests.support.nodes import nodes
from tests.support.webhooks import receiving, webhook_settings


class Site:
    def __init__(self, store, directory, receiver, other):
        self.store, self.directory, self.receiver, self.other = store, directory, receiver, other
        self.md = AsyncMetadata(store)
        self.registry = MlflowStore(self.md, str(directory / "root")).registry
        self.settings = webhook_settings(directory, receiver, other)

    def console(self, **settings):
        return console_client(self.store.url, self.directory / "root", **self.settings | settings)

    async def cli(self, *arguments):
        result = await asyncio.to_thread(
            CliRunner().invoke, main, [*map(str, arguments), "--endpoints", self.store.url]
        )
        assert result.exit_code == 0, result.output
        return result

    async def log(self, name="net", **options):
        (path := self.directory / "weights").write_text("weights")
        async with self.md.execution("synod.run") as run:
            return await run.log_model(path, name, **options)

    async def status(self, path, until=lambda _status: True):
        """Return the status of a webhook's queue, once it meets a condition."""
        async with self.store.watch() as changes:
            while True:
                status = await read_status(self.md.backend.db, path.rpartition("/")[2], await self.md.revision())
                if until(status):
                    return status
                await changes.next()


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
    monkeypatch.setattr(worker, "PAUSE_MAX_S", 0.02)
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await cluster.ready()
        async with connect_async(cluster.members[1][1], timeout_s=60) as store:
            with receiving() as receiver, receiving() as other:
                yield Site(store, tmp_path, receiver, other)
