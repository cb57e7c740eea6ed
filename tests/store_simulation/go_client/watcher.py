"""Many watches on one stream. They are created one at a time, and resume on a new stream after most errors."""

import asyncio
from contextlib import suppress

from replica.rpc import RpcError, Status

from .client import BACKOFF_S, INVALID_TOKEN

NO_LEADER = "etcdserver: no leader"
ALL_WATCHES = -1


def _is_final(error):
    return error.code() not in {Status.UNAVAILABLE, Status.INTERNAL} or error.details() == NO_LEADER


class Watch:
    def __init__(self, request, deliver):
        self.request, self._deliver = request, deliver
        self.end = ""
        """Why its channel was closed; empty while it is open."""

    def receive(self, response):
        """Resume after the revision of a progress notification, as the client does from 3.5.13 on."""
        if not self.end:
            last = response.events[-1].kv.mod_revision if response.events else response.header.revision
            self.request["start_revision"] = last + 1
            self._deliver(response)


class Watcher:
    """A context manager. Go has one such stream for each set of metadata."""

    def __init__(self, client, *, require_leader=False):
        self._client, self._require_leader = client, require_leader
        self._stream = self._assembling = None
        self._resuming, self._by_id = [], {}
        self._end = ""

    def __enter__(self):
        self._task = asyncio.create_task(self._run())
        return self

    def __exit__(self, *_):
        if not self._task.cancel():
            self._task.result()

    async def watch(self, deliver, **request):
        """Return a `Watch`, which passes each whole response with events or progress to ``deliver``."""
        watch = Watch(request, deliver)
        watch.end = self._end
        self._resuming.append(watch)
        if len(self._resuming) == 1:
            await self._create_next()
        return watch

    async def cancel(self, watch):
        watch.end = watch.end or "cancelled"
        for watch_id in [each for each in self._by_id if self._by_id[each] is watch]:
            await self._send(cancel_request={"watch_id": watch_id})

    async def request_progress(self):
        await self._send(progress_request={})

    async def _send(self, **request):
        if self._stream is not None:
            with suppress(RpcError, asyncio.InvalidStateError):
                await self._stream.write(request)

    async def _create_next(self):
        if self._resuming:
            await self._send(create_request=self._resuming[0].request)

    async def _run(self):
        while not self._end:
            try:
                await self._follow()
            except RpcError as error:
                self._end = str(error) if _is_final(error) else ""
            self._resuming = [each for each in (*self._by_id.values(), *self._resuming) if not each.end]
            self._by_id = {}
            await asyncio.sleep(BACKOFF_S)
        for watch in self._resuming:
            watch.end = self._end

    async def _follow(self):
        self._stream = await self._client.stream("Watch/Watch", require_leader=self._require_leader)
        try:
            await self._create_next()
            async for response in self._stream:
                if response.created and INVALID_TOKEN in response.cancel_reason:
                    self._client.forget_token()
                    return
                await self._receive(response)
        finally:
            self._stream.cancel()
            self._stream = None

    async def _receive(self, response):
        if not (response.created or response.canceled):
            self._assemble(response)
            return
        self._assembling = None
        if response.created:
            watch = self._by_id[response.watch_id] = self._resuming.pop(0)
            watch.request.setdefault("start_revision", response.header.revision)
            await self._create_next()
        if response.canceled and (watch := self._by_id.pop(response.watch_id, None)):
            watch.end = watch.end or response.cancel_reason or f"compacted at {response.compact_revision}"

    def _assemble(self, response):
        """The stream has one buffer. While it holds one watch's fragments, the responses of the others are dropped."""
        if self._assembling is None:
            self._assembling = response
        elif self._assembling.watch_id == response.watch_id:
            self._assembling.events.extend(response.events)
            self._assembling.fragment = response.fragment
        if not self._assembling.fragment:
            whole, self._assembling = self._assembling, None
            for watch_id, watch in self._by_id.items():
                if whole.watch_id in {watch_id, ALL_WATCHES}:
                    watch.receive(whole)
