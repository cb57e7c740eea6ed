"""`SyncRun`, the blocking API of a live run. Logging stays on the caller's thread; waits use the store's event loop."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from types import TracebackType
from typing import Any, Protocol, Self

from replica.client import AsyncStore, Store
from replica.client.errors import Closed
from replica.metadata.delegation import delegate, facade
from replica.metadata.errors import WrongState
from replica.metadata.lifecycle.outputs import Output
from replica.metadata.model import COMPLETE, Artifact, Execution
from replica.metadata.store import AsyncMetadata
from replica.metadata.tracking.owner import Owner
from replica.metadata.tracking.run import Run
from replica.metadata.tracking.signals import SIGTERM
from replica.metadata.tracking.starter import RunStarter
from replica.metadata.tracking.worker import Participant


class SyncMetadata(Protocol):
    """What a run needs of `replica.metadata.Metadata`."""

    store: Store

    def _inner(self, store: AsyncStore) -> AsyncMetadata: ...


@facade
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

    def _owning_if_alone(self) -> Run:
        """Return the run for a call that a rank cannot make while it waits for rank 0, and that ends the wait."""
        run = self._started
        if isinstance(role := run._role, Participant) and role.may_take_over:
            run._last_role = self._metadata.store.call(
                lambda _store: RunStarter(run._backend, run._spec).take_over(role)
            )
        return run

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
    def mlflow_id(self) -> str:
        """See `Run.mlflow_id`."""
        return self._started.mlflow_id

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

    log_metrics = delegate("_started", Run.log_metrics)
    log_params = delegate("_started", Run.log_params)
    set_tags = delegate("_started", Run.set_tags)
    log_input = delegate("_started", Run.log_input)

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
        recorder = self._started._recorder
        return self._published(recorder.store_artifact(source, name, keep, pattern, background=background))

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
        recorder = self._started._recorder
        return self._published(recorder.store_model(path, name, aliases, properties, keep, background=background))

    def _published(self, external_id: str | None) -> Artifact | None:
        if external_id is None:
            return None
        if isinstance(role := self._started._role, Participant):
            return role.worker().published(external_id)
        return self._metadata.store.call(lambda _store: role.flusher.published(external_id))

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
        result = self._owning_if_alone()._result
        fields = {"role": role, "name": name, "uri": uri, "digest": digest, "external_id": external_id}
        return self._metadata.store.call(
            lambda _store: result.add_output(type, properties=properties, custom=custom, **fields)
        )

    def set(self, *, properties: Mapping[str, Any] | None = None, custom: Mapping[str, Any] | None = None) -> None:
        """See `Run.set`."""
        result, type_name = self._owning_if_alone()._result, self._started.type
        if properties and not result.knows("execution", type_name, properties):
            self._metadata.store.call(lambda _store: result.verify("execution", type_name, properties))
        self._started.set(properties=properties, custom=custom)

    def flush(self) -> None:
        """See `Run.flush`."""
        if isinstance(role := self._owning_if_alone()._role, Participant):
            role.worker().flush()
        elif not role.ended:
            self._metadata.store.call(lambda _store: role.flush())

    def complete(self) -> None:
        """See `Run.complete`."""
        owner = self._owning_if_alone()._owner
        if queue := owner.pending_files():
            queue.wait()
        owner.record_completion()
        self._upload_end(owner, COMPLETE)

    def finish(self, error: BaseException | None = None) -> None:
        """End the run as leaving its block does; for a run that is used without ``with``."""
        if isinstance(role := self._started._role, Participant):
            if role.leave(error) and self._on_end is not None:
                try:
                    with suppress(Closed):
                        self._metadata.store.call(lambda _store: role.upload_if_independent(self._started._backend))
                finally:
                    self._on_end()
            return
        if queue := role.pending_files(error):
            try:
                queue.wait()
            except BaseException as interruption:  # Ctrl-C, or the application's signal handler
                queue.close()
                self.finish(interruption)
                raise
        if (state := role.record_end(error)) is not None:
            self._upload_end(role, state)

    def _upload_end(self, owner: Owner, state: str) -> None:
        try:
            self._metadata.store.call(lambda _store: owner.upload_end(failing=state != COMPLETE))
        except Closed:
            owner.pending = True
        finally:
            owner.close(uploaded=False)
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
