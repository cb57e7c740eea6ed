"""The events of each webhook, in commit order. A console derives them once for all webhooks of a store.

The workers of a store share one watch of its audit log, and the recent changes that it has found. A worker whose cursor
is older than those, as after a restart or behind a full queue, reads the log by itself until it has caught up.
"""

from __future__ import annotations

import asyncio
import time
from bisect import bisect_right
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from synod.metadata.mlflow.api.models.events import Event, Gap, RegistryEvents
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.storage.audit_records import StoredAuditRecord
from synod.metadata.storage.webhook_records import Webhook
from synod.metadata.webhooks.audit_feed import follow_audit_log
from synod.metadata.webhooks.definitions import WebhookStore

RECENT_CHANGES_MAX: Final = 256

PROGRESS_EVERY_S: Final = 10.0
"""Transactions without events wake the workers at most so often, to let them advance their cursors."""


class Change(NamedTuple):
    """A transaction of the registry. One without a record only says that the log has been read up to its revision."""

    revision: int
    record: StoredAuditRecord | None = None
    events: Mapping[str, list[Event | Gap]] = {}
    """By the id of each webhook that wants some."""


class ChangeReader:
    """Reads the changes of one store. Call `open` first."""

    def __init__(self, store: MlflowStore) -> None:
        backend = store.metadata.backend
        self._db, self._webhooks = backend.db, WebhookStore(backend)
        self._events = RegistryEvents(backend, store.registry.reader)

    @property
    def scope(self) -> tuple[bytes, str]:
        """Identifies the store. A team that is added again has another."""
        return self._db.keys.prefix, self._db.incarnation

    async def open(self) -> None:
        """Check that the store exists, and read its types. Raises `SynodError`."""
        db = self._db
        db.check_layout(await db.get_key(db.keys.layout))  # opening it would create the store of a removed team again
        await self._events.open()

    def for_one(self, identity: str, after: int) -> AsyncGenerator[Change]:
        """Yield the changes after a revision, with the events of one webhook."""
        return self._read(after, partial(self._read_one, identity))

    def for_all(self, after: int) -> AsyncGenerator[Change]:
        """Yield the changes after a revision, with the events of every webhook."""
        return self._read(after, self._read_all)

    async def _read_one(self, identity: str) -> list[Webhook]:
        return [await self._webhooks.get(identity)]

    async def _read_all(self) -> list[Webhook]:
        # A restored webhook still records what it wanted in the original store.
        return [each for each in await self._webhooks.all(0) if not self._webhooks.is_restored(each)]

    async def _read(self, after: int, webhooks: Callable[[], Awaitable[Sequence[Webhook]]]) -> AsyncGenerator[Change]:
        async with aclosing(follow_audit_log(self._db, after, self._events.may_have_events)) as log:
            async for revision, record in log:
                if record is None:
                    yield Change(revision)
                    continue
                wanted = {each.id: each.events_at(revision) for each in await webhooks()}
                found = await self._events.of(record) if any(wanted.values()) else []
                events = {key: [each for each in found if each.concerns(names)] for key, names in wanted.items()}
                yield Change(revision, record, {key: own for key, own in events.items() if own})


class _SharedWatch:
    """The recent changes of a store, which a task keeps reading."""

    def __init__(self, changes: AsyncGenerator[Change], after: int) -> None:
        self.start = self._end = after
        """It has every change with events after `start`, and up to `_end`."""
        self.followers = 0
        self._recent: deque[Change] = deque()
        self._advanced = asyncio.Event()
        self.task = asyncio.create_task(self._run(changes))
        self.task.add_done_callback(lambda _: self._advanced.set())

    async def _run(self, changes: AsyncGenerator[Change]) -> None:
        wake_at = 0.0
        async with aclosing(changes):
            async for change in changes:
                self._end = change.revision
                if change.events:
                    self._recent.append(change)
                if len(self._recent) > RECENT_CHANGES_MAX:
                    self.start = self._recent.popleft().revision
                if change.events or time.monotonic() >= wake_at:
                    wake_at = time.monotonic() + PROGRESS_EVERY_S
                    self._advanced.set()
                    self._advanced.clear()

    async def follow(self, after: int) -> AsyncGenerator[Change]:
        """Yield the changes after a revision, until the caller falls behind `start`. Raises what ended the task."""
        while after >= self.start:
            if after < self._end:
                at = bisect_right(self._recent, after, key=attrgetter("revision"))
                change = self._recent[at] if at < len(self._recent) else Change(self._end)
                after = change.revision
                yield change
            elif self.task.done():
                self.task.result()
            else:
                await self._advanced.wait()


class EventFeed:
    """The shared watches of one console. Each runs while a worker follows it."""

    def __init__(self) -> None:
        self._watches = WeakValueDictionary[tuple[bytes, str], _SharedWatch]()

    async def follow(self, reader: ChangeReader, identity: str, *, after: int, newest: int) -> AsyncGenerator[Change]:
        """Yield the changes after a revision that have events for a webhook, and others. Raises `SynodError`.

        Args:
            newest: a recent revision, at which the store's watch begins if it has none.
        """
        shared = self._watches.get(reader.scope)
        if shared is None or not shared.followers or shared.task.done():
            shared = self._watches[reader.scope] = _SharedWatch(reader.for_all(newest), newest)
        shared.followers += 1
        try:
            while True:
                is_behind = after < shared.start
                async with aclosing(reader.for_one(identity, after) if is_behind else shared.follow(after)) as changes:
                    async for change in changes:
                        after = change.revision
                        yield change
                        if is_behind and after >= shared.start:
                            break
        finally:
            shared.followers -= 1
            if not shared.followers:
                shared.task.cancel()
                await asyncio.gather(shared.task, return_exceptions=True)
