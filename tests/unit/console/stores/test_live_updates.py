"""The server-sent events that refresh a page."""

import asyncio

from synod.console.stores import live_updates


async def next_event(stream):
    """Return the next event's name, skipping keep-alives."""
    async with asyncio.timeout(20):
        async for text in stream:
            if text.startswith("event: "):
                return text.split("\n")[0].removeprefix("event: ")
    return None


async def test_a_new_object_and_a_new_point_each_send_an_event(console):
    md = console.md
    await md.define_type("Train", kind="execution")
    run = await md.put_execution("Train")
    revision = await md.revision()
    table = live_updates.stream(md, live_updates.watches_of(md, 0, revision))
    own = live_updates.stream(md, live_updates.watches_of(md, run.id, revision))
    await md.log_metrics(run, {"loss": [(0, 1.0)]})
    assert await next_event(own) == "change"
    await md.put_execution("Train")
    assert await next_event(table) == "change"
    await own.aclose()
    await table.aclose()


async def test_a_poll_reports_only_changes_that_the_page_shows(console):
    md = console.md
    await md.define_type("Train", kind="execution")
    run, other = await md.put_execution("Train"), await md.put_execution("Train")

    async def changed(identity, after):
        return (await console.get(f"/live.json?object={identity}&after={after}")).json()["changed"]

    for write in (lambda: md.log_metrics(run, {"loss": [(0, 1.0)]}), lambda: md.tag(run, {"stage": "best"})):
        revision = await md.revision()
        before = [await changed(each, revision) for each in (0, run.id, other.id)]
        assert before == [False] * 3
        await write()
        async with asyncio.timeout(20):
            while not (await changed(0, revision) and await changed(run.id, revision)):  # noqa: ASYNC110 - a poll
                await asyncio.sleep(0.01)
        assert not await changed(other.id, revision)
