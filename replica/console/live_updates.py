"""Server-sent events that tell an open console page to refresh.

A page subscribes to one object or to all. The stream sends ``change`` with the revision, at most once in `COALESCE_S`,
and ``away`` and ``back`` when the store becomes unreachable and reachable again. Browsers reconnect by themselves.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from replica.client import AsyncWatch
from replica.client.errors import SynodError
from replica.kv.operations import prefix_end
from replica.metadata import AsyncMetadata
from replica.metadata.storage.keys import hexadecimal

COALESCE_S: Final = 1.0
"""Changes within this interval produce one event."""

PROBE_INTERVAL_S: Final = 5.0
"""How often an idle stream checks that the store is reachable."""


async def changes(request: Request) -> Response:
    """Open the event stream for one page."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    identity = request.query_params.get("object", "")
    revision = int(request.query_params.get("after", "0") or 0)
    await metadata.open()
    watches = watches_of(metadata, int(identity) if identity.isdecimal() else 0, revision)
    return StreamingResponse(stream(metadata, watches), media_type="text/event-stream")


def watches_of(metadata: AsyncMetadata, identity: int, after: int) -> list[AsyncWatch]:
    """Watch an object with its edges, metrics and parameters, or all objects if ``identity`` is 0."""
    keys, store = metadata.keys, metadata.store
    begin = after + 1 if after else 0
    if not identity:
        return [store.watch(first=keys.objects, last=prefix_end(keys.objects), revision=begin)]
    own = hexadecimal(identity)
    return [
        store.watch(key=keys.object(identity), revision=begin),
        store.watch(keys.edges_of(identity), revision=begin),
        store.watch(keys.metrics + own + b"/", revision=begin),
        store.watch(keys.params_of(identity), revision=begin),
    ]


async def stream(metadata: AsyncMetadata, watches: list[AsyncWatch]) -> AsyncIterator[str]:
    changed = asyncio.Event()
    revision = 0

    async def follow(watch: AsyncWatch) -> None:
        nonlocal revision
        async for batch in watch:
            revision = max(revision, batch.revision)
            changed.set()

    tasks = [asyncio.create_task(follow(each)) for each in watches]
    was_reachable = True
    try:
        yield "retry: 2000\n\n"
        while True:
            try:
                async with asyncio.timeout(PROBE_INTERVAL_S):
                    await changed.wait()
            except TimeoutError:
                reachable = await _is_reachable(metadata)
                if reachable is not was_reachable:
                    was_reachable = reachable
                    yield f"event: {'back' if was_reachable else 'away'}\ndata: -\n\n"
                else:
                    yield ": still here\n\n"
                if any(task.done() for task in tasks):
                    # A watch has ended, for example by compaction: the page refreshes and reconnects.
                    yield "event: change\ndata: 0\n\n"
                    return
                continue
            changed.clear()
            yield f"event: change\ndata: {revision}\n\n"
            await asyncio.sleep(COALESCE_S)
    finally:
        for task in tasks:
            task.cancel()
        for watch in watches:
            watch.close()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _is_reachable(metadata: AsyncMetadata) -> bool:
    try:
        await metadata.revision()
    except SynodError:
        return False
    return True
