"""Retries, order, and what is given up."""

import logging
import threading

import pytest

from synod.console.mlflow.webhooks import sender, worker
from synod.metadata.maintenance.check import check
from synod.metadata.storage.webhook_records import RECENT_MAX, Totals, webhook_prefix
from synod.metadata.webhooks import queue
from tests.support.mlflow_routes import API
from tests.support.webhooks import PATH, PROMOTED, SECRET, create_webhook

pytestmark = pytest.mark.heavy


async def promote(site, *aliases):
    for alias in aliases:
        await site.md.alias(f"net@{alias}", 1)


async def test_a_failing_receiver_keeps_its_order_and_delays_no_other(site, monkeypatch):
    monkeypatch.setattr(queue, "WAITING_MAX", 3)
    site.receiver.answer(503)
    await site.log()
    async with site.console() as console:
        path = await create_webhook(console, site.receiver)
        await create_webhook(console, site.other)
        async with site.console():
            await promote(site, *"abcde", "end")
            expected = await site.other.until("end")
            await site.status(path, lambda status: status.waiting == 3 and status.first.attempts > 5)
            assert (len(site.receiver.events()), len(site.other.requests)) == (1, 6)
            site.receiver.answer(204, "")
            assert await site.receiver.until("end") == expected


@pytest.mark.parametrize(("status", "attempts"), [(500, 4), (429, 4), (404, 1), (307, 1)])
async def test_what_is_given_up_is_reported(site, monkeypatch, caplog, status, attempts):
    monkeypatch.setattr(worker, "RETRY_FOR_S", 0)
    site.receiver.answer(status, "<b>no</b>", Location=site.other.url)
    async with site.console() as console:
        path = await create_webhook(console, site.receiver, PROMOTED)
        await site.log(aliases="lost")
        await site.status(path, lambda status: status.totals.given_up)
        assert (len(site.receiver.requests), site.other.requests) == (attempts, [])
        site.receiver.answer(200)
        later = RECENT_MAX + 1 if status == 404 else 1
        await promote(site, *(f"a{number}" for number in range(later)))
        found = await site.status(path, lambda status: status.totals == Totals(later, 1))
        assert len(found.recent) == min(later, RECENT_MAX) + 1
        page, metrics = (await console.get("/webhooks")).text, console.app.state.metrics.registry
    assert all(text in page for text in ("given up", f"answered {status}", "&lt;b&gt;no", site.receiver.requests[0].id))
    assert f"gave up {PROMOTED} of 'net@1 lost'" in caplog.text
    assert metrics.get_sample_value("synod_console_webhook_deliveries_total", {"outcome": "given_up"}) == 1


async def test_a_silent_receiver_times_out(site, monkeypatch):
    monkeypatch.setattr(sender, "TIMEOUT_S", 0.05)
    released = threading.Event()
    site.receiver.respond = lambda _request: released.wait() and (200, {}, "")
    async with site.console() as console:
        path = await create_webhook(console, site.receiver, PROMOTED)
        await site.log(aliases="best")
        await site.status(path, lambda status: status.first and "did not answer" in status.first.problem)
        monkeypatch.setattr(sender, "TIMEOUT_S", 60)
        released.set()
        await site.status(path, lambda status: status.totals == Totals(1, 0))


async def test_enabling_sends_nothing_old_and_deleting_leaves_no_key(site):
    site.receiver.answer(503)
    async with site.console() as console:
        path = await create_webhook(console, site.receiver, PROMOTED)
        await site.log(aliases="waiting")
        await site.status(path, lambda status: status.waiting)
        await console.patch(path, json={"status": "DISABLED"})
        await promote(site, "skipped")
        await console.patch(path, json={"status": "ACTIVE", "url": site.other.url})
        await promote(site, "end")
        assert await site.other.until("end") == []
        assert [each.subject for each in (await site.status(path)).recent if each.problem] == ["net@1 waiting"]
        assert not (await check(site.store)).faults
        await console.delete(path)
    assert await site.store.range(webhook_prefix(site.md.keys)).all() == []


async def test_no_key_response_or_log_has_the_secret(site, caplog):
    caplog.set_level(logging.DEBUG)
    site.receiver.answer(400, f"{PATH} expects " + SECRET * 10_000)
    async with site.console() as console:
        path = await create_webhook(console, site.receiver, PROMOTED)
        await site.log(aliases="best")
        await site.status(path, lambda status: status.totals.given_up)
        responses = [await console.get(each) for each in (path, f"{API}webhooks", "/webhooks", "/audit")]
        responses += [await console.patch(path, json={"secret": each}) for each in (SECRET, SECRET * 100, [SECRET])]
        responses.append(await console.post(f"{path}/test", json={}))
    assert len(responses[-1].json()["result"]["response_body"]) == sender.ANSWER_BYTES_MAX
    public = repr(await site.store.range().all()) + caplog.text
    assert SECRET[:8] not in public + "".join(each.text for each in responses)
    assert PATH not in public
