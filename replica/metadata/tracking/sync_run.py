"""A live run for programs without an event loop. Logging stays on the caller's thread; waiting uses the store's."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from types import TracebackType
from typing import Any, Protocol, Self

from replica.client import AsyncStore, Store
from replica.client.errors import Closed
from replica.metadata.errors import WrongState
from replica.metadata.model import COMPLETE, Artifact, Execution, Ref
from replica.metadata.store import AsyncMetadata
from replica.metadata.tracking.outputs import Output
from replica.metadata.tracking.run import Run
from replica.metadata.tracking.signals import SIGTERM


class SyncMetadata(Protocol):
    """What a run needs of `replica.metadata.Metadata`."""

    store: Store

    def _inner(self, store: AsyncStore) -> AsyncMetadata: ...


class SyncRun:
    """An execution that is under way; made by `start_run`, `Metadata.execution` and `Metadata.resume`. See `Run`."""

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
    def _begun(self) -> Run:
        if self._run is None:
            raise WrongState("the run has not begun: it does with its block")
        return self._run

    @property
    def execution(self) -> Execution:
        """See `Run.execution`."""
        return self._begun.execution

    @property
    def id(self) -> int:
        """See `Run.id`."""
        return self._begun.id

    @property
    def ref(self) -> int | str:
        """See `Run.ref`."""
        return self._begun.ref

    @property
    def held(self) -> bool:
        """See `Run.held`."""
        return self._begun.held

    @property
    def pending(self) -> bool:
        """True once the run has ended with its result left in the spool, for ``synod md sync``."""
        return self._begun.pending

    def log(self, step: int, values: Mapping[str, float]) -> None:
        """See `Run.log`."""
        self._begun.record_points(step, values)

    def log_metrics(self, metrics: Mapping[str, float], step: int | None = None) -> None:
        """See `Run.log_metrics`."""
        self._begun.log_metrics(metrics, step)

    def log_params(self, params: object) -> None:
        """See `Run.log_params`."""
        self._begun.log_params(params)

    def set_tags(self, tags: Mapping[str, str | None]) -> None:
        """See `Run.set_tags`."""
        self._begun.set_tags(tags)

    def log_input(self, ref: Ref | str, *, role: str = "") -> None:
        """See `Run.log_input`."""
        self._begun.log_input(ref, role=role)

    def log_artifact(self, source: Any, name: str | None = None) -> Artifact | None:
        """See `Run.log_artifact`."""
        return self._published(self._begun.store_artifact(source, name))

    def log_model(
        self,
        path: str | os.PathLike[str],
        name: str,
        *,
        aliases: str | Iterable[str] = (),
        properties: Mapping[str, Any] | None = None,
    ) -> Artifact | None:
        """See `Run.log_model`."""
        return self._published(self._begun.store_model(path, name, aliases, properties))

    def _published(self, external_id: str | None) -> Artifact | None:
        run = self._begun
        if external_id is None:
            return None
        if (worker := run.worker()) is not None:
            return worker.published(external_id)
        return self._metadata.store.call(lambda _store: run.published(external_id))

    def output(
        self,
        type: str,  # noqa: A002 - the word for it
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
        run = self._begun
        run.knows("artifact", type, properties)  # refuses a worker before it connects
        return self._metadata.store.call(
            lambda _store: run.add_output(
                type,
                role=role,
                name=name,
                uri=uri,
                digest=digest,
                properties=properties,
                custom=custom,
                external_id=external_id,
            )
        )

    def set(self, *, properties: Mapping[str, Any] | None = None, custom: Mapping[str, Any] | None = None) -> None:
        """See `Run.set`."""
        run = self._begun
        if properties and not run.knows("execution", run.type, properties):
            self._metadata.store.call(lambda _store: run.verify("execution", run.type, properties))
        run.set(properties=properties, custom=custom)

    def flush(self) -> None:
        """See `Run.flush`."""
        run = self._begun
        if (worker := run.worker()) is not None:
            worker.flush()
        elif not run.ended:
            self._metadata.store.call(lambda _store: run.flush())

    def complete(self) -> None:
        """See `Run.complete`."""
        self._begun.record_completion()
        self._upload_end(COMPLETE)

    def finish(self, error: BaseException | None = None) -> None:
        """End the run as leaving its block does; for a run that is used without ``with``."""
        if (state := self._begun.record_end(error)) is not None:
            self._upload_end(state)

    def _upload_end(self, state: str) -> None:
        run = self._begun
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
        return _as_worker, (self._metadata, self._begun)


def _as_worker(metadata: SyncMetadata, run: Run) -> SyncRun:
    """Rebuild a pickled run. Its block neither begins nor ends it."""
    return SyncRun(metadata, lambda _: run, on_end=lambda: None, run=run)
