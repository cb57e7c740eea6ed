"""What happens meanwhile: a stream of events that tells a page to look again.

A page says what it shows: an object, or all of a kind. The stream answers ``change`` with the revision, at most once in
`PAUSE_S`, and ``away`` and ``back`` when the store stops answering and answers again. A browser connects again by
itself.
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

PAUSE_S: Final = 1.0
"""Changes within so long are told of as one."""

LOOK_S: Final = 5.0
"""How often a silent store is asked whether it is there."""


async def changes(request: Request) -> Response:
    """The stream for one page."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    identity = request.query_params.get("object", "")
    revision = int(request.query_params.get("after", "0") or 0)
    await metadata.open()
    watches = watches_of(metadata, int(identity) if identity.isdecimal() else 0, revision)
    return StreamingResponse(stream(metadata, watches), media_type="text/event-stream")


def watches_of(metadata: AsyncMetadata, identity: int, after: int) -> list[AsyncWatch]:
    """An object with its edges, metrics and parameters; or, without one, all objects."""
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
    there = True
    try:
        yield "retry: 2000\n\n"
        while True:
            try:
                async with asyncio.timeout(LOOK_S):
                    await changed.wait()
            except TimeoutError:
                answers = await _answers(metadata)
                if answers is not there:
                    there = answers
                    yield f"event: {'back' if there else 'away'}\ndata: -\n\n"
                else:
                    yield ": still here\n\n"
                if any(task.done() for task in tasks):
                    # A watch has ended, because what it was to tell of is gone: the page looks again, and anew.
                    yield "event: change\ndata: 0\n\n"
                    return
                continue
            changed.clear()
            yield f"event: change\ndata: {revision}\n\n"
            await asyncio.sleep(PAUSE_S)
    finally:
        for task in tasks:
            task.cancel()
        for watch in watches:
            watch.close()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _answers(metadata: AsyncMetadata) -> bool:
    """Does the store answer?"""
    try:
        await metadata.revision()
    except SynodError:
        return False
    return True
