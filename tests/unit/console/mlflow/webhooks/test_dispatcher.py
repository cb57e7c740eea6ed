"""Webhooks through backups and restores."""

import asyncio

import pytest

from synod.console.mlflow.webhooks import dispatcher
from synod.metadata.transfer.backup.api import backup
from tests.integration.access.support import console_client
from tests.support.mlflow_routes import API
from tests.support.nodes import eventually
from tests.support.restores import restorable_store
from tests.support.webhooks import create_webhook, receiving, webhook_settings

pytestmark = pytest.mark.heavy


async def test_the_webhooks_of_a_restored_cluster_start_disabled(tmp_path, monkeypatch):
    monkeypatch.setattr(dispatcher, "SCAN_EVERY_S", 0.1)
    with restorable_store(tmp_path) as store, receiving() as failing, receiving() as receiver:
        failing.answer(503)
        async with console_client(store.url, tmp_path / "root", **webhook_settings(tmp_path, failing, receiver)) as api:

            async def register(name):
                (await api.post(f"{API}registered-models/create", json={"name": name})).raise_for_status()

            path = await create_webhook(api, failing)
            await register("waiting")
            await eventually(lambda: failing.requests, "the first attempt")
            await asyncio.to_thread(lambda: store.restore(store.back_up()))
            await eventually(lambda: "was restored or copied" in str(api.app.state.webhooks.problems), "the warning")
            assert "was restored or copied" in (await api.get("/webhooks")).text
            await api.get(path)  # the first call only finds that the cluster was replaced
            assert (await api.patch(path, json={"url": receiver.url})).json()["webhook"]["status"] == "DISABLED"
            await register("skipped")
            await api.patch(path, json={"status": "ACTIVE"})
            await register("sent")
            assert [data["name"] for _, data in await eventually(receiver.events, "an event")] == ["sent"]


async def test_a_backup_of_metadata_says_that_it_leaves_webhooks_out(site, tmp_path, caplog):
    async def warnings():
        await backup(site.md, tmp_path / "backup")
        return " ".join(caplog.messages)

    await site.log()
    assert "webhooks" not in await warnings()
    async with site.console() as console:
        await create_webhook(console, site.receiver)
    assert "leaves out the store's webhooks" in await warnings()
