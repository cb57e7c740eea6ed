"""`SyncRun`, the blocking API of a live run. Logging stays on the caller's thread; waits use the store's event loop."""

from __future__ import annotations

import functools
import os
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import CancelledError
from contextlib import suppress
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Protocol, Self, overload

from replica.client import AsyncStore, Store
from replica.client.errors import Closed, SynodError
from replica.text.asset_names import split_name
from synod.datasets.interfaces import OpenedVersion
from synod.metadata.model import COMPLETE, Artifact, Ref, Version
from synod.metadata.model.delegation import delegate, facade, forward
from synod.metadata.model.errors import WrongState
from synod.metadata.runs.lifecycle.outputs import Output
from synod.metadata.store import AsyncMetadata
from synod.metadata.tracking.processes.cells import CELLS
from synod.metadata.tracking.processes.exit_status import is_in_exit_handler
from synod.metadata.tracking.processes.failures import as_exception
from synod.metadata.tracking.processes.owner import Owner
from synod.metadata.tracking.processes.signals import SIGTERM
from synod.metadata.tracking.processes.worker import Participant
from synod.metadata.tracking.recorder import Frame, Recorder
from synod.metadata.tracking.run import NOT_STARTED, Run
from synod.metadata.tracking.starter import RunStarter

P = ParamSpec("P")


class SyncMetadata(Protocol):
    """What a run needs of `synod.metadata.Metadata`."""

    store: Store

    def _inner(self, store: AsyncStore) -> AsyncMetadata: ...


def _storing(
    method: Callable[Concatenate[Run, P], Awaitable[Artifact | None]], store: Callable[..., str | None]
) -> Callable[Concatenate[SyncRun, P], Artifact | None]:
    """Return the blocking form of a method that logs a file, which transfers it on the caller's thread."""

    @functools.wraps(method)
    def call(self: SyncRun, /, *args: P.args, **kwargs: P.kwargs) -> Artifact | None:
        return self._published(store(self._for_logging._recorder, *args, **kwargs))

    return call


@facade
class SyncRun:
    """A live run, created by `Metadata.execution` or `Metadata.resume`. `start_run` returns its subclass `LiveRun`.

    What it logs goes to a spool on local disk, and is uploaded from there exactly once. Forked children and processes
    that unpickle it are *workers*: they log to it, and cannot declare outputs or end it. `Run` is the same for asyncio.
    """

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
        self._reopen: Callable[[], object] | None = None
        """Called before logging to the ended run, by a framework's logger, which then calls `_continue_as`."""
        self._finish_at_exit: Callable[[], None] | None = None
        """Ends the run as the exit of its process demands."""

    @property
    def _started(self) -> Run:
        if self._run is None:
            raise WrongState("the run has not started; use it in a with block")
        return self._run

    @property
    def _for_logging(self) -> Run:
        if self._reopen is not None and self._started.ended:
            self._reopen()
        if CELLS.number and self.is_owner:
            CELLS.note_use(self._started._owner.recorder)
        return self._run or self._started

    def _continue_as(self, attempt: SyncRun) -> Self:
        """Stand for a later attempt of the same run, so that references to this object stay usable."""
        self._metadata, self._run, self._on_end = attempt._metadata, attempt._run, attempt._on_end
        self._finish_at_exit = attempt._finish_at_exit
        return self

    def _owning_if_alone(self) -> Run:
        """Return the run for a call that a rank cannot make while it waits for rank 0, and that ends the wait."""
        run = self._started
        if isinstance(role := run._role, Participant) and role.may_take_over:
            run._last_role = self._metadata.store.call(
                lambda _store: RunStarter(run._backend, run._spec).take_over(role)
            )
        return run

    execution = forward("_started", Run.execution)
    id = forward("_started", Run.id)
    ref = forward("_started", Run.ref)
    mlflow_id = forward("_started", Run.mlflow_id)
    name = forward("_started", Run.name)
    url = forward("_started", Run.url)
    held = forward("_started", Run.held)
    is_owner = forward("_started", Run.is_owner)
    pending = forward("_started", Run.pending)

    @overload
    def log(self, values: Mapping[str, Any], /, *, step: int | None = None) -> None: ...
    @overload
    def log(self, step: int, values: Mapping[str, Any]) -> None: ...
    def log(self, step: Any = None, values: Any = None, /, **named: Any) -> None:  # type: ignore[misc]
        # The usual forms are tested first: each saves four calls in the training loop.
        if type(step) is int and not named:
            self._for_logging.record_points(step, values)
        elif type(step) is dict and values is None and [*named] in ([], ["step"]):
            self._for_logging._record(step, named["step"] if named else None, media=True)
        else:
            self._for_logging._log(step, values, named)

    log.__doc__ = Run.log.__doc__

    def log_metrics(self, metrics: Mapping[str, Any], step: int | None = None) -> None:
        self._for_logging._record(metrics, step, media=False)

    log_metrics.__doc__ = Run.log_metrics.__doc__

    log_params = delegate("_for_logging", Run.log_params)
    set_tags = delegate("_for_logging", Run.set_tags)

    log_artifact = _storing(Run.log_artifact, Recorder.store_artifact)
    log_model = _storing(Run.log_model, Recorder.store_model)

    def log_input(self, ref: Ref | OpenedVersion | os.PathLike[str] | Frame, *, role: str = "") -> None:
        """See `Run.log_input`: such a name is resolved now. That waits up to 5 s, and not during a known outage."""
        run = self._for_logging
        if isinstance(ref, str) and not Version.parse_stored(split_name(ref).suffix):
            ref = self._resolve(ref) or ref
        run.log_input(ref, role=role)

    def _resolve(self, name: str) -> Artifact | None:
        """Return None on any failure: the upload then resolves the name, and reports the outcome."""
        with suppress(SynodError, OSError, RuntimeError, CancelledError):  # also if the interpreter is ending
            if isinstance(role := self._started._role, Participant):
                return role.worker().call(lambda flusher: flusher.resolve(name))
            return self._metadata.store.call(lambda _store: role.flusher.resolve(name))
        return None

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
        """Declare an output. It is published when the run completes, with all the others or not at all.

        The type and the name are checked against the store, if that is reachable.

        Raises:
            WrongState: the run has ended, or this process is a worker.
            InvalidValue, AlreadyExists, UnitTooLarge: it cannot be published, or not together with the others.
        """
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
        self._started._stop_capture()
        if queue := owner.pending_files():
            queue.wait()
        owner.record_completion()
        self._upload_end(owner, COMPLETE)

    def finish(self, error: BaseException | int | None = None) -> None:
        """End the run as leaving its block does; for a run that is used without ``with``.

        Args:
            error: the exception that ends it, as ``FAILED`` or ``CANCELED``. By default that is the one being handled,
                as in a ``finally`` block, unless it was raised before the run started. Without one, the run is
                ``COMPLETE``. A number is an exit status: 0 always completes the run, and any other fails it.

        Examples:
            >>> run = synod.start_run()
            >>> run.finish()
            >>> synod.get_run(run).state
            'COMPLETE'
        """
        if self._started._must_complete(error):
            self.complete()
        elif (cause := as_exception(error, self._started._started_ns)) is not None or self._started.ended:
            self._end(cause)
        elif self._finish_at_exit is not None and is_in_exit_handler():
            self._finish_at_exit()
        else:
            self._end(None)

    def _end(self, error: BaseException | None) -> None:
        self._started._stop_capture()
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
                self._end(interruption)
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
        self._run._enter_context()  # `begin` ran on the connection's thread
        SIGTERM.install()
        if self.is_owner:
            CELLS.add(self._run._owner.recorder)

    def __enter__(self) -> Self:
        if self._on_end is None:
            self._start()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        self._end(error)

    def __repr__(self) -> str:
        return NOT_STARTED if self._run is None else repr(self._run)

    def _repr_html_(self) -> str | None:
        return None if self._run is None else self._run._repr_html_()

    def __reduce__(self) -> tuple[Any, ...]:
        return _as_worker, (self._metadata, self._started, type(self))


def _as_worker(metadata: SyncMetadata, run: Run, cls: type[SyncRun] = SyncRun) -> SyncRun:
    """Unpickle a run. Its ``with`` block neither starts nor ends it."""
    return cls(metadata, lambda _: run, on_end=lambda: None, run=run)
