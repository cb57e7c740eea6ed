"""`Metadata`, the blocking API. Each call runs the `AsyncMetadata` method on the event loop thread of its `Store`."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, Protocol, Self, TypeVar, overload

from replica.client import AsyncStore, Closed, Store
from synod.metadata.maintenance.bulk_load import Load
from synod.metadata.model import Change, Kind, Promotion, Ref
from synod.metadata.model.delegation import facade
from synod.metadata.model.errors import WrongState
from synod.metadata.storage.database import PREFIX, select_prefix
from synod.metadata.storage.keys import Keys
from synod.metadata.store import AsyncMetadata
from synod.metadata.sync_run import SyncRun
from synod.metadata.tracking.run import Run
from synod.metadata.transfer.backup import api as backups

if TYPE_CHECKING:
    from synod.datasets.content import Cache, Data

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
C = TypeVar("C", bound="Change | Promotion")
T_co = TypeVar("T_co", covariant=True)

ITERATOR_BATCH: Final = 256
"""Items that an iterator fetches from the event loop thread at once."""


def _blocking(method: Callable[Concatenate[AsyncMetadata, P], Awaitable[R]]) -> Callable[Concatenate[Metadata, P], R]:
    @functools.wraps(method)
    def call(self: Metadata, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.store.call(lambda store: method(self._inner(store), *args, **kwargs))

    return call


def _blocking_iterator(
    method: Callable[Concatenate[AsyncMetadata, P], AsyncIterator[T]],
) -> Callable[Concatenate[Metadata, P], Iterator[T]]:
    @functools.wraps(method)
    def call(self: Metadata, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        source: list[AsyncIterator[T]] = []

        async def next_batch(store: AsyncStore) -> list[T]:
            if not source:
                source.append(method(self._inner(store), *args, **kwargs))
            items: list[T] = []
            async for item in source[0]:
                items.append(item)
                if len(items) >= ITERATOR_BATCH:
                    break
            return items

        while items := self.store.call(next_batch):
            yield from items
            if len(items) < ITERATOR_BATCH:
                return

    return call


def _blocking_run(method: Callable[Concatenate[AsyncMetadata, P], Run]) -> Callable[Concatenate[Metadata, P], SyncRun]:
    @functools.wraps(method)
    def call(self: Metadata, /, *args: P.args, **kwargs: P.kwargs) -> SyncRun:
        return SyncRun(self, lambda inner: method(inner, *args, **kwargs))

    return call


@facade
class Metadata:
    """A metadata store on a cluster: ``Metadata(connect(url))``. The blocking counterpart of `AsyncMetadata`."""

    def __init__(self, store: Store, *, prefix: str = PREFIX, actor: str | None = None) -> None:
        self.store = store
        self._prefix = prefix = select_prefix(prefix)
        self._actor = actor
        self._async: AsyncMetadata | None = None
        Keys(prefix)  # reject an invalid prefix now rather than at the first call

    def _inner(self, store: AsyncStore) -> AsyncMetadata:
        """Return the asyncio API for the store's event loop. It is recreated when that store is, as after a fork."""
        if self._async is None or self._async.store is not store:
            self._async = AsyncMetadata(store, prefix=self._prefix, actor=self._actor)
        return self._async

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), self.store, self._prefix, self._actor)

    revision = _blocking(AsyncMetadata.revision)

    relocate = _blocking(AsyncMetadata.relocate)
    check_files = _blocking(AsyncMetadata.check_files)
    backup = _blocking(backups.backup)
    restore = _blocking(backups.restore)
    upgrade = _blocking(AsyncMetadata.upgrade)

    define_type = _blocking(AsyncMetadata.define_type)
    types = _blocking(AsyncMetadata.types)
    type = _blocking(AsyncMetadata.type)

    put_artifact = _blocking(AsyncMetadata.put_artifact)
    put_execution = _blocking(AsyncMetadata.put_execution)
    put_context = _blocking(AsyncMetadata.put_context)
    update = _blocking(AsyncMetadata.update)
    put_input = _blocking(AsyncMetadata.put_input)
    put_output = _blocking(AsyncMetadata.put_output)
    attribute = _blocking(AsyncMetadata.attribute)
    associate = _blocking(AsyncMetadata.associate)
    add_parent = _blocking(AsyncMetadata.add_parent)

    draft = _blocking(AsyncMetadata.draft)
    publish = _blocking(AsyncMetadata.publish)
    package = _blocking(AsyncMetadata.package)
    archive = _blocking(AsyncMetadata.archive)
    unarchive = _blocking(AsyncMetadata.unarchive)
    purge = _blocking(AsyncMetadata.purge)
    alias = _blocking(AsyncMetadata.alias)
    aliases = _blocking(AsyncMetadata.aliases)
    freeze_versions = _blocking(AsyncMetadata.freeze_versions)
    protect = _blocking(AsyncMetadata.protect)
    unprotect = _blocking(AsyncMetadata.unprotect)
    protection = _blocking(AsyncMetadata.protection)
    set_stage = _blocking(AsyncMetadata.set_stage)
    promotions = _blocking(AsyncMetadata.promotions)
    rollback = _blocking(AsyncMetadata.rollback)
    resolve = _blocking(AsyncMetadata.resolve)
    lookup = _blocking(AsyncMetadata.lookup)
    assets = _blocking(AsyncMetadata.assets)
    asset = _blocking(AsyncMetadata.asset)
    versions = _blocking(AsyncMetadata.versions)
    model_versions = _blocking(AsyncMetadata.model_versions)
    drafts = _blocking(AsyncMetadata.drafts)
    record_check = _blocking(AsyncMetadata.record_check)
    checks = _blocking(AsyncMetadata.checks)

    get = _blocking(AsyncMetadata.get)
    by_name = _blocking(AsyncMetadata.by_name)
    by_external_id = _blocking(AsyncMetadata.by_external_id)
    find = _blocking(AsyncMetadata.find)
    runs = _blocking(AsyncMetadata.runs)
    find_all = _blocking_iterator(AsyncMetadata.find_all)
    edges = _blocking(AsyncMetadata.edges)
    contexts_of = _blocking(AsyncMetadata.contexts_of)
    parents_of = _blocking(AsyncMetadata.parents_of)
    children_of = _blocking(AsyncMetadata.children_of)
    members_of = _blocking_iterator(AsyncMetadata.members_of)
    impact = _blocking(AsyncMetadata.impact)
    lineage = _blocking(AsyncMetadata.lineage)
    history = _blocking(AsyncMetadata.history)
    diff = _blocking_iterator(AsyncMetadata.diff)
    audit = _blocking_iterator(AsyncMetadata.audit)

    log_metrics = _blocking(AsyncMetadata.log_metrics)
    curves = _blocking(AsyncMetadata.curves)
    summaries = _blocking(AsyncMetadata.summaries)
    tag = _blocking(AsyncMetadata.tag)
    tags = _blocking(AsyncMetadata.tags)
    metric_names = _blocking(AsyncMetadata.metric_names)
    metric = _blocking_iterator(AsyncMetadata.metric)
    reap = _blocking(AsyncMetadata.reap)
    delete = _blocking(AsyncMetadata.delete)
    delete_all = _blocking(AsyncMetadata.delete_all)
    prune = _blocking(AsyncMetadata.prune)
    gc = _blocking(AsyncMetadata.gc)
    usage = _blocking(AsyncMetadata.usage)
    execution = _blocking_run(AsyncMetadata.execution)
    resume = _blocking_run(AsyncMetadata.resume)
    cancel = _blocking(AsyncMetadata.cancel)
    params = _blocking(AsyncMetadata.params)
    log_params = _blocking(AsyncMetadata.log_params)
    files = _blocking(AsyncMetadata.files)
    attempts = _blocking(AsyncMetadata.attempts)
    attempt_metrics = _blocking(AsyncMetadata.attempt_metrics)
    move_run = _blocking(AsyncMetadata.move_run)
    detach_attempt = _blocking(AsyncMetadata.detach_attempt)
    fork_source = _blocking(AsyncMetadata.fork_source)
    forks = _blocking(AsyncMetadata.forks)
    shared_metrics = _blocking(AsyncMetadata.shared_metrics)
    child_runs = _blocking(AsyncMetadata.child_runs)
    parent_run = _blocking(AsyncMetadata.parent_run)

    @overload
    def open(self) -> None: ...

    @overload
    def open(
        self,
        ref: str | Ref,
        *,
        at: int | None = None,
        cache: Cache | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> Data: ...

    def open(self, ref: str | Ref | None = None, **options: Any) -> Data | None:
        """See `AsyncMetadata.open`: ``md.open("hospital@1.0.0").to_pandas()``."""
        if ref is None:
            return self.store.call(lambda store: self._inner(store).open())
        return self.store.call(lambda store: self._inner(store).open(ref, **options))

    def load(self) -> SyncLoad:
        """See `AsyncMetadata.load`: ``with md.load() as load``."""
        return SyncLoad(self)

    def watch(self, type: str | None = None, *, kind: Kind | None = None, revision: int = 0) -> SyncChanges[Change]:
        """See `AsyncMetadata.watch`: ``for change in md.watch("Model")``."""
        changes = self.store.call(lambda store: self._inner(store).watch(type, kind=kind, revision=revision))
        return SyncChanges(self.store, changes)

    def watch_promotions(
        self, name: str, *, stage: str | None = None, coalesce: bool = False
    ) -> SyncChanges[Promotion]:
        """See `AsyncMetadata.watch_promotions`: ``for move in md.watch_promotions("classifier@production")``."""
        watch = self.store.call(lambda store: self._inner(store).watch_promotions(name, stage=stage, coalesce=coalesce))
        return SyncChanges(self.store, watch)


def _blocking_load(method: Callable[Concatenate[Load, P], Awaitable[R]]) -> Callable[Concatenate[SyncLoad, P], R]:
    @functools.wraps(method)
    def call(self: SyncLoad, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._metadata.store.call(lambda _store: method(self._started, *args, **kwargs))

    return call


@facade
class SyncLoad:
    """A bulk load, created by `Metadata.load`. See `Load`."""

    def __init__(self, metadata: Metadata) -> None:
        self._metadata = metadata
        self._load: Load | None = None

    @property
    def _started(self) -> Load:
        if self._load is None:
            raise WrongState("the load has not started; use it in a with block")
        return self._load

    put_artifact = _blocking_load(Load.put_artifact)
    put_execution = _blocking_load(Load.put_execution)
    put_context = _blocking_load(Load.put_context)
    put_input = _blocking_load(Load.put_input)
    put_output = _blocking_load(Load.put_output)
    attribute = _blocking_load(Load.attribute)
    associate = _blocking_load(Load.associate)
    flush = _blocking_load(Load.flush)

    @property
    def acknowledged(self) -> int:
        """The number of calls known to be committed."""
        return self._started.acknowledged

    def __enter__(self) -> Self:
        self._load = self._metadata.store.call(lambda store: self._metadata._inner(store).load().__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._metadata.store.call(lambda _store: self._started.finish(error))


class _Watch(Protocol[T_co]):
    @property
    def revision(self) -> int: ...

    @property
    def connected(self) -> bool: ...

    async def next(self) -> T_co: ...

    def close(self) -> None: ...


class SyncChanges(Generic[C]):
    """A watch, created by `Metadata.watch` or `Metadata.watch_promotions`. For one thread at a time."""

    def __init__(self, store: Store, changes: _Watch[C]) -> None:
        self._store = store
        self._changes = changes
        self._fetched: list[C] = []
        """The change on its way to the caller's thread. It stays here if the wait is interrupted."""
        self._closed = False

    @property
    def revision(self) -> int:
        """The first revision whose changes have not all been delivered."""

        async def read(_store: AsyncStore) -> int:
            return self._position()

        try:
            return self._store.call(read)  # on the loop, where no change is halfway between two buffers
        except Closed:
            return self._position()

    def _position(self) -> int:
        return min([self._changes.revision, *(change.revision for change in self._fetched)])

    @property
    def connected(self) -> bool:
        """False while the watch cannot reach the store. See `replica.client.AsyncWatch.connected`."""
        return self._changes.connected

    def next(self, *, timeout_s: float | None = None) -> C:
        """Wait for the next change. Raises `TimeoutError` if there is none within ``timeout_s``."""

        async def fetch(_store: AsyncStore) -> None:
            if not self._fetched:
                async with asyncio.timeout(timeout_s):
                    self._fetched.append(await self._changes.next())

        self._store.call(fetch)
        return self._fetched.pop(0)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> C:
        try:
            return self.next()
        except Closed:
            if self._closed:
                raise StopIteration from None
            raise

    def close(self) -> None:
        """Stop watching. Any thread may call it: a loop over the watch then ends."""
        self._closed = True

        async def close(_store: AsyncStore) -> None:
            self._changes.close()

        self._store.call(close)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class PromotionStream(Generator[Promotion, None, None]):
    """The generator of `synod.watch_promotions`. It opens its watch on first use."""

    def __init__(self, open_watch: Callable[[], AbstractContextManager[SyncChanges[Promotion]]]) -> None:
        self._open_watch = open_watch
        self._resources = ExitStack()
        self._watch: SyncChanges[Promotion] | None = None
        self._closed = False

    @property
    def connected(self) -> bool:
        """False while the watch cannot reach the store. See `replica.client.AsyncWatch.connected`."""
        return self._watch is not None and self._watch.connected

    def send(self, _value: None, /) -> Promotion:
        """Wait for the next move."""
        try:
            if self._watch is None and not self._closed:
                self._watch = self._resources.enter_context(self._open_watch())
            if self._watch is not None and not self._closed:  # another thread may have closed it meanwhile
                return self._watch.next()
        except Closed:
            if not self._closed:
                raise
        self._resources.close()
        raise StopIteration

    def throw(self, error: Any, _value: Any = None, _traceback: Any = None, /) -> Promotion:
        """Close the watch and its connection, and raise ``error``."""
        self._closed = True
        self._resources.close()
        raise error


def _rebuild(kind: type[Metadata], store: Store, prefix: str, actor: str | None) -> Metadata:
    """Unpickle a `Metadata`. Pickles name this function, so it must not move."""
    return kind(store, prefix=prefix, actor=actor)
