"""`SyncRun`, the blocking API of a live run. Logging stays on the caller's thread; waits use the store's event loop."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from types import TracebackType
from typing import Any, Protocol, Self

from replica.client import AsyncStore, Store
from replica.client.errors import Closed
from replica.metadata.errors import WrongState
from replica.metadata.lifecycle.outputs import Output
from replica.metadata.model import COMPLETE, Artifact, Execution, Ref
from replica.metadata.store import AsyncMetadata
from replica.metadata.tracking.run import Run
from replica.metadata.tracking.signals import SIGTERM


class SyncMetadata(Protocol):
    """What a run needs of `replica.metadata.Metadata`."""

    store: Store

    def _inner(self, store: AsyncStore) -> AsyncMetadata: ...


class SyncRun:
    """A live run, created by `start_run`, `Metadata.execution` or `Metadata.resume`. See `Run`."""

    def __init__(
        self,
        metadata: SyncMetadata,
        make: Callable[[AsyncMetadata], Run],
        *,
        on_end: Callable[[], None] | None = None,
        run: Run | None = None,
    ) -> None:
        """With ``on_end``, the creator starts the run, and entering the ``with`` block does nothing."""
        self._metadata = metadata
        self._make = make
        self._on_end = on_end
        self._run = run

    @property
    def _started(self) -> Run:
        if self._run is None:
            raise WrongState("the run has not started; use it in a with block")
        return self._run

    @property
    def execution(self) -> Execution:
        """See `Run.execution`."""
        return self._started.execution

    @property
    def id(self) -> int:
        """See `Run.id`."""
        return self._started.id

    @property
    def ref(self) -> int | str:
        """See `Run.ref`."""
        return self._started.ref

    @property
    def held(self) -> bool:
        """See `Run.held`."""
        return self._started.held

    @property
    def is_owner(self) -> bool:
        """See `Run.is_owner`."""
        return self._started.is_owner

    @property
    def pending(self) -> bool:
        """True once the run has ended with its result left in the spool, for ``synod md sync``."""
        return self._started.pending

    def log(self, step: int, values: Mapping[str, Any]) -> None:
        """See `Run.log`."""
        self._started.record_points(step, values)

    def log_metrics(self, metrics: Mapping[str, Any], step: int | None = None) -> None:
        """See `Run.log_metrics`."""
        self._started.log_metrics(metrics, step)

    def log_params(self, params: object, *, mask_secrets: bool | None = None) -> None:
        """See `Run.log_params`."""
        self._started.log_params(params, mask_secrets=mask_secrets)

    def set_tags(self, tags: Mapping[str, str | None]) -> None:
        """See `Run.set_tags`."""
        self._started.set_tags(tags)

    def log_input(self, ref: Ref | str, *, role: str = "") -> None:
        """See `Run.log_input`."""
        self._started.log_input(ref, role=role)

    def log_artifact(
        self,
        source: Any,
        name: str | None = None,
        *,
        keep: int | None = None,
        pattern: str | None = None,
        background: bool = False,
    ) -> Artifact | None:
        """See `Run.log_artifact`."""
        return self._published(self._started.store_artifact(source, name, keep, pattern, background=background))

    def log_model(
        self,
        path: str | os.PathLike[str],
        name: str,
        *,
        aliases: str | Iterable[str] = (),
        properties: Mapping[str, Any] | None = None,
        keep: int | None = None,
        background: bool = False,
    ) -> Artifact | None:
        """See `Run.log_model`."""
        return self._published(self._started.store_model(path, name, aliases, properties, keep, background=background))

    def _published(self, external_id: str | None) -> Artifact | None:
        run = self._started
        if external_id is None:
            return None
        if (worker := run.worker()) is not None:
            return worker.published(external_id)
        return self._metadata.store.call(lambda _store: run.published(external_id))

    def output(
        self,
        type: str,
        *,
        role: str = "",
        name: str | None = None,
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        external_id: str | None = None,
    ) -> Output:
        """See `Run.add_output`."""
        run = self._started
        run.knows("artifact", type, properties)  # raises in a worker before it connects
        fields = {"role": role, "name": name, "uri": uri, "digest": digest, "external_id": external_id}
        return self._metadata.store.call(
            lambda _store: run.add_output(type, properties=properties, custom=custom, **fields)
        )

    def set(self, *, properties: Mapping[str, Any] | None = None, custom: Mapping[str, Any] | None = None) -> None:
        """See `Run.set`."""
        run = self._started
        if properties and not run.knows("execution", run.type, properties):
            self._metadata.store.call(lambda _store: run.verify("execution", run.type, properties))
        run.set(properties=properties, custom=custom)

    def flush(self) -> None:
        """See `Run.flush`."""
        run = self._started
        if (worker := run.worker()) is not None:
            worker.flush_all()
        elif not run.ended:
            self._metadata.store.call(lambda _store: run.flush())

    def complete(self) -> None:
        """See `Run.complete`."""
        if queue := self._started.pending_files():
            queue.wait()
        self._started.record_completion()
        self._upload_end(COMPLETE)

    def finish(self, error: BaseException | None = None) -> None:
        """End the run as leaving its block does; for a run that is used without ``with``."""
        if queue := self._started.pending_files(error):
            try:
                queue.wait()
            except BaseException as interruption:  # Ctrl-C, or the application's signal handler
                queue.close()
                self.finish(interruption)
                raise
        if (state := self._started.record_end(error)) is not None:
            self._upload_end(state)
        elif self._started.leave(error) and self._on_end is not None:
            try:
                with suppress(Closed):
                    self._metadata.store.call(lambda _store: self._started.upload_if_independent())
            finally:
                self._on_end()

    def _upload_end(self, state: str) -> None:
        run = self._started
        try:
            self._metadata.store.call(lambda _store: run.upload_end(failing=state != COMPLETE))
        except Closed:
            run.pending = True
        finally:
            run.abandon()
            if self._on_end is not None:
                self._on_end()

    def _start(self) -> None:
        self._run = self._metadata.store.call(lambda store: self._make(self._metadata._inner(store)).begin())
        SIGTERM.install()

    def __enter__(self) -> Self:
        if self._on_end is None:
            self._start()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        self.finish(error)

    def __reduce__(self) -> tuple[Any, ...]:
        return _as_worker, (self._metadata, self._started)


def _as_worker(metadata: SyncMetadata, run: Run) -> SyncRun:
    """Unpickle a run. Its ``with`` block neither starts nor ends it."""
    return SyncRun(metadata, lambda _: run, on_end=lambda: None, run=run)
