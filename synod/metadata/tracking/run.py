"""`Run`, the asyncio API of a live run. Its methods validate and append to the spool; few wait for the store."""

from __future__ import annotations

import asyncio
import math
import os
import weakref
from collections.abc import Iterable, Mapping
from functools import partial
from types import TracebackType
from typing import Any, Final, Self, overload

from replica.client import AsyncStore, Options
from replica.text.output import html_text, printable
from synod.metadata.backend import Backend, BackendOwner
from synod.metadata.model import CANCELED, COMPLETE, FAILED, RUN_TYPE, RUNNING, Artifact, Execution
from synod.metadata.model.arguments import storable_text
from synod.metadata.model.delegation import delegate, facade
from synod.metadata.model.errors import InvalidValue, WrongState
from synod.metadata.objects.input_records import EnclosingRun, enter_run, run_key
from synod.metadata.runs.lifecycle.records import ERROR_CHARACTERS_MAX, Begin, End
from synod.metadata.tracking.capture.output_capture import OutputCapture
from synod.metadata.tracking.links import find_console, html_link, run_url
from synod.metadata.tracking.processes.failures import as_exception, mark_handled
from synod.metadata.tracking.processes.owner import Owner
from synod.metadata.tracking.processes.worker import Participant, RunHandle
from synod.metadata.tracking.recorder import Recorder, RunConfig
from synod.metadata.tracking.result import DeclaredResult
from synod.metadata.tracking.starter import RunSpec, RunStarter

NOT_STARTED: Final = "<Synod run, not started>"

EXIT_TIMEOUT_S: Final = 30.0
"""How long the end of a run waits for a store that commits nothing."""


@facade
class Run:
    """A live run, created by `AsyncMetadata.execution` or `AsyncMetadata.resume`.

    Forked children and processes that unpickle it are *workers*: they log to it, and cannot declare outputs or end it.
    """

    def __init__(self, store: Backend | BackendOwner, spec: RunSpec | None = None, **fields: Any) -> None:
        """Instead of ``spec``, its fields and those of its `Begin` may be given by name."""
        self._backend = store if isinstance(store, Backend) else store.backend
        self._spec = spec or _spec_from(self._backend, fields)
        self._last_role: Owner | Participant | None = None
        self._console = ""
        self._capture: OutputCapture | None = None
        self._next_step = self._started_ns = 0
        self._relative_steps = False
        """Default steps count from the attempt's first step, which only the store knows."""

    @property
    def _role(self) -> Owner | Participant:
        """This process's role. A forked child does not inherit its parent's."""
        role = self._last_role
        if role is None:
            raise WrongState("the run has not started; use it in a with block")
        if role.pid != os.getpid():
            role = self._last_role = Participant(role.handle, role.execution)
        return role

    @property
    def _owner(self) -> Owner:
        if not isinstance(role := self._role, Owner):
            raise WrongState(f"only the process that started run {self.ref} can declare its result or end it")
        return role

    def recorder(self) -> Recorder:
        """Return this process's recorder. Raises `WrongState` if the run has not started or has ended."""
        return self._role.live_recorder()

    _recorder = property(recorder)

    @property
    def _result(self) -> DeclaredResult:
        self._owner.live_recorder()
        return self._owner.result

    @property
    def execution(self) -> Execution:
        """The execution, as this process last saw it."""
        if (execution := self._role.execution) is None:
            raise WrongState(f"run {self.ref} is not in the store yet; flush() waits for that")
        return execution

    @property
    def id(self) -> int:
        """The execution's id; 0 while a run that started without the store has not reached it."""
        return ref if isinstance(ref := self.ref, int) else 0

    @property
    def ref(self) -> int | str:
        """The reference to this run as a parent: its id, or until it has one, its external id."""
        return self._role.header.ref

    @property
    def mlflow_id(self) -> str:
        """The 32 hexadecimal digits by which MLflow's API knows the run. Native calls accept them too.

        Until a run with a key has reached the store, this is the id of the first run with that key and experiment name.
        """
        if self._role.execution is None and (begin := self._role.header.begin) and begin.external_id:
            return begin.external_id
        return self.execution.mlflow_id

    @property
    def type(self) -> str:
        """The name of the run's type."""
        return ((self._last_role and self._last_role.execution) or self._spec.begin).type

    @property
    def name(self) -> str | None:
        """The run's name, as this process last saw it; None if it has none."""
        return ((self._last_role and self._last_role.execution) or self._spec.begin).name

    @property
    def url(self) -> str:
        """The run's page in the console of ``SYNOD_CONSOLE``, or of ``synod md root``, or else on this machine."""
        return run_url(self._console, self._role.header)

    @property
    def held(self) -> bool:
        """True if this process is known to hold the run's lease."""
        return self.is_owner and self._owner.heartbeat.held

    @property
    def ended(self) -> bool:
        """True once this process has ended the run."""
        return self.is_owner and self._owner.ended

    @property
    def is_owner(self) -> bool:
        """True in the process that started the run."""
        return self._last_role is not None and isinstance(self._role, Owner)

    @property
    def pending(self) -> bool:
        """True once the run has ended with its result left in the spool, for ``synod md sync``."""
        return self._last_role is not None and self._role.pending

    async def begin(self) -> Self:
        """Start the run: the execution is ``RUNNING`` from here on."""
        if self._last_role is not None:
            raise WrongState(f"execution {self.id} has already started; a run can be entered only once")
        self._last_role, step = await RunStarter(self._backend, self._spec).start()
        self._next_step, self._relative_steps = step or 0, step is None
        self._console = await find_console(self._backend, self._role.header)
        if self._spec.config.capture_output:
            self._capture = self._role.capture_output()
        self._enter_context()
        return self

    def _enter_context(self) -> None:
        """Note the exceptions that the calling thread or task handles, and attribute what it publishes to this run."""
        reference, self._started_ns = weakref.ref(self), mark_handled()

        def find() -> EnclosingRun | None:
            if (run := reference()) is None or run.ended:
                return None
            header, execution = run._role.header, run._role.execution
            key = run_key(execution) if execution else header.begin.external_id if header.begin else None
            url = "" if run._spec.config.disabled else header.url
            return EnclosingRun(key, run.id, url, header.prefix) if key else None

        enter_run(find)

    def _stop_capture(self) -> None:
        """Store the rest of the output. This blocks, and precedes the end of the run."""
        if self._capture is not None:
            self._capture.stop()

    async def _stop_capture_async(self) -> None:
        if self._capture is not None:
            await asyncio.to_thread(self._capture.stop)

    @overload
    async def log(self, values: Mapping[str, Any], /, *, step: int | None = None) -> None: ...
    @overload
    async def log(self, step: int, values: Mapping[str, Any]) -> None: ...
    async def log(self, step: Any = None, values: Any = None, /, **named: Any) -> None:  # type: ignore[misc]
        """Log values at a step: ``run.log({"loss": 0.3, "sample": image}, step=7)``. It never waits for the network.

        The default step is the last one plus 1, but never takes a curve back. Nested mappings get dotted names.
        A value is stored as:

        - a point of a metric, if it is a number, or a list, array or tensor of one number;
        - an image, if it is an `Image`, a Pillow image, a Matplotlib figure, or an array or tensor of 2 or 3
          dimensions. A list of those, or 4 dimensions, gives up to 256 images;
        - a histogram, if it is a `Histogram`, or a longer list, array or tensor of 1 dimension;
        - a table, if it is a `Table` or a pandas data frame;
        - a figure, if it is Plotly's.

        Any other is skipped with one warning. All but points are files of the run, which a thread uploads from the
        spool; `flush` and the end of the run wait for that. A resume with ``step=`` hides them like points.

        ``run.log(step, values)``, with the step first, takes only numbers.

        Raises:
            WrongState: the run has ended.
            InvalidValue: the step is invalid or, with the step first, a name or a value; nothing of this call is kept.

        Examples:
            >>> with synod.start_run() as run:
            ...     run.log({"train": {"loss": 0.3}, "weights": [0.1, 0.2, 0.4]}, step=7)
            >>> synod.get_run(run).metrics
            {'train.loss': 0.3}
        """
        self._log(step, values, named)

    def _log(self, first: Any, second: Any, named: dict[str, Any]) -> None:
        """Tell the two forms of `log` apart."""
        has_values_first = second is None and hasattr(first, "items")
        if has_values_first:
            first, second = None, first
        step = named.pop("step", None) if first is None else first
        values = named.pop("values", None) if second is None else second
        if named:
            raise TypeError(f"log() got an unexpected or repeated argument {next(iter(named))!r}")
        if has_values_first or (step is None and second is None):
            self._record(values, step, media=True)
        elif hasattr(step, "items"):
            raise InvalidValue("a step that follows the values is given by name: log({'loss': 0.3}, step=7)")
        else:
            self.record_points(step, values)

    def record_points(self, step: int, values: Mapping[str, float]) -> None:
        """Like ``log(step, values)``, but not a coroutine."""
        self._next_step = self._role.live_recorder().points(step, values) + 1
        self._relative_steps = False

    def log_metrics(self, metrics: Mapping[str, Any], step: int | None = None) -> None:
        """Add a point to the curve of each metric. It never waits for the network.

        The default step is the last one plus 1, but never takes a curve back. A value that is not a number is skipped
        with one warning; `log` also takes images and tables.

        Examples:
            >>> with synod.start_run() as run:
            ...     run.log_metrics({"loss": 0.9, "acc": 0.4}, step=0)
            ...     run.log_metrics({"loss": 0.5})
            >>> synod.get_run(run).metrics["loss"]
            0.5
        """
        self._record(metrics, step, media=False)

    def _record(self, values: Mapping[str, Any], step: int | None, *, media: bool) -> None:
        recorder, is_default, relative = self._role.live_recorder(), step is None, False
        if step is None:
            step, relative = recorder.default_steps.choose(self._next_step, self._relative_steps, values)
        step = recorder.points(step, values, skip_invalid=True, relative=relative, media=media, is_default=is_default)
        self._next_step, self._relative_steps = step + 1, relative

    async def log_artifact(
        self,
        source: Any,
        name: str | None = None,
        *,
        directory: str | None = None,
        keep: int | None = None,
        pattern: str | None = None,
        background: bool = False,
    ) -> Artifact | None:
        """Store a file, directory, bytes, figure or image, and publish it at once as an output of the run.

        Args:
            name: a relative path such as ``plots/roc.png``; by default the file's own name. A name means the last
                file that was logged under it. If it has no extension, an earlier file from another source gets
                a name such as ``plots-roc.png``, unless you pass ``keep``.
            directory: precedes the name, like the second argument of MLflow's ``log_artifact``.
            keep: then delete all but the run's last ``keep`` files of this name, as `AsyncMetadata.prune` does.
            pattern: a glob such as ``epoch-*.pt``, if ``keep`` counts files of different names.
            background: copy it to the spool and return None; a thread uploads it. `flush` and the end of the run wait
                for that. The call itself waits only while two or more uploads, of 64 MiB together, are pending.

        Returns None if the storage or the store is unreachable: the artifact then waits in the spool.

        Raises:
            InvalidValue: the source is missing or unsupported, or the name leaves its directory.

        Examples:
            >>> with synod.start_run() as run:
            ...     _ = run.log_artifact(b"all is well", "reports/summary.txt")
            >>> synod.download(run, "reports/summary.txt").read_text()
            'all is well'
        """
        store = partial(self._recorder.store_artifact, directory=directory, background=background)
        return await self.published(await asyncio.to_thread(store, source, name, keep, pattern))

    async def log_model(
        self,
        path: str | os.PathLike[str],
        name: str,
        *,
        aliases: str | Iterable[str] = (),
        properties: Mapping[str, Any] | None = None,
        step: int | None = None,
        metrics: Mapping[str, Any] | None = None,
        keep: int | None = None,
        keep_best: Mapping[str, str] | None = None,
        best: bool = False,
        background: bool = False,
    ) -> Artifact | None:
        """Store a file or directory as the next version of a model. It is published at once and survives a failed run.

        Args:
            aliases: ``"production"`` points ``name@production`` at this version.
            step: by default the property ``step``, or else the last step that this process has logged.
            metrics: the version's scores. Without them, it gets the values that this process logs with the same
                explicit ``step``, before or after this call. Beside given ones, only ``keep_best`` metrics are added.
            keep: then purge all but the run's last ``keep`` versions of this model. Those that a resume has cut off
                are neither counted nor purged.
            keep_best: with ``{"val_loss": "min"}``, ``keep`` spares the run's best version by that metric, and so do
                ``prune`` and ``gc``. A version without ``metrics`` stays until it has a value of that metric.
            best: this is the run's best version so far. ``keep`` spares the last one that was logged so.
            background: as for `log_artifact`. Versions are numbered in the order of the calls.

        Returns and raises as `log_artifact`.

        Examples:
            >>> with synod.start_run() as run:
            ...     for epoch, loss in enumerate([0.9, 0.4, 0.6, 0.7]):
            ...         _ = run.log_model("weights.txt", "net", step=epoch, keep=1, keep_best={"val_loss": "min"})
            ...         run.log_metrics({"val_loss": loss}, step=epoch)
            >>> [version.step for version in synod.get_run(run).models()]
            [1, 3]
        """
        store = partial(
            self._recorder.store_model,
            step=step,
            metrics=metrics,
            keep_best=keep_best,
            best=best,
            background=background,
        )
        return await self.published(await asyncio.to_thread(store, path, name, aliases, properties, keep))

    async def published(self, external_id: str | None) -> Artifact | None:
        """Wait briefly until a logged file is in the store, and return its artifact."""
        if external_id is None:
            return None
        if isinstance(role := self._role, Owner):
            return await role.flusher.published(external_id)
        return await asyncio.to_thread(role.worker().published, external_id)

    async def flush(self) -> None:
        """Wait until what was logged is in the store. On an error it stays in the spool. Offline, this does nothing."""
        await self._role.flush()

    log_params = delegate("_recorder", Recorder.log_params)
    set_tags = delegate("_recorder", Recorder.set_tags)
    log_input = delegate("_recorder", Recorder.log_input)
    output = delegate("_result", DeclaredResult.output)
    add_output = delegate("_result", DeclaredResult.add_output)
    set = delegate("_result", DeclaredResult.set)

    async def complete(self) -> Execution:
        """Publish the outputs, all or none, and end as ``COMPLETE``; also after SIGTERM.

        If the store stays unreachable for ``exit_timeout_s``, the result is left in the spool and `pending` is set.

        Raises:
            RunLost: the run was resumed, cancelled or deleted, or its lease ended while the process was paused.
        """
        owner = self._owner
        await self._stop_capture_async()
        if queue := owner.pending_files():
            await queue.wait_async()
        owner.record_completion()
        await owner.upload_end()
        return self.execution

    async def abort(self, state: str, error: str) -> None:
        """End as ``FAILED`` or ``CANCELED``; no outputs are published."""
        if state not in {FAILED, CANCELED}:
            raise InvalidValue(f"an aborted run must be {FAILED} or {CANCELED}, not {state!r}")
        if not (owner := self._owner).ended:
            await self._stop_capture_async()
            owner.end(End(state, storable_text(error)[:ERROR_CHARACTERS_MAX]))
            await owner.upload_end(failing=True)

    async def finish(self, error: BaseException | int | None = None) -> None:
        """End the run, as `SyncRun.finish` does. A worker leaves the run as it is."""
        if self._must_complete(error):
            await self.complete()
        else:
            await self._end(as_exception(error, self._started_ns))

    def _must_complete(self, ending: BaseException | int | None) -> bool:
        """Return True for the exit status 0, which completes an open run whatever its process has seen."""
        return isinstance(ending, int) and ending == 0 and self.is_owner and not self.ended

    async def _end(self, error: BaseException | None) -> None:
        if not self.is_owner:
            return
        owner = self._owner
        queue = owner.pending_files(error)
        try:
            await self._stop_capture_async()
            if queue:
                await queue.wait_async()
        except asyncio.CancelledError as interruption:
            if queue:
                queue.close()
            await self._end(interruption)
            raise
        if (state := owner.record_end(error)) is not None:
            await owner.upload_end(failing=state != COMPLETE)

    async def __aenter__(self) -> Self:
        return await self.begin()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._end(error)

    @property
    def _known_state(self) -> str:
        """The run's state, as far as this process knows that."""
        role = self._role
        state = role.execution.state if role.execution else RUNNING
        return role.state if isinstance(role, Owner) and state == RUNNING else state  # its end may not be stored yet

    def _describe(self) -> str:
        state = "disabled" if self._spec.config.disabled else self._known_state
        return f"Synod run {printable(self.name or str(self.ref))}, {state}"

    def __repr__(self) -> str:
        if self._last_role is None:
            return NOT_STARTED
        return f"<{self._describe()}>" if self._spec.config.disabled else f"<{self._describe()}: {printable(self.url)}>"

    def _repr_html_(self) -> str | None:
        if self._last_role is None or self._spec.config.disabled:
            return None  # a notebook then shows the repr
        return f"{html_text(self._describe())}: {html_link(self.url)}"

    def __reduce__(self) -> tuple[Any, ...]:
        return _as_worker, (
            self._role.handle,
            self._role.execution,
            self._next_step,
            self._relative_steps,
            self._console,
        )


def run_config(options: Options, exit_timeout_s: float | None = None, **settings: Any) -> RunConfig:
    """Return the settings of a run, with the default timeout unless one is given. Raises `InvalidValue`."""
    timeout_s: object = EXIT_TIMEOUT_S if exit_timeout_s is None else exit_timeout_s
    if not isinstance(timeout_s, int | float) or not 0 < timeout_s < math.inf:
        raise InvalidValue(f"exit_timeout_s must be a positive number of seconds, not {timeout_s!r}")
    return RunConfig(options=options, exit_timeout_s=timeout_s, **settings)


def _spec_from(backend: Backend, fields: Mapping[str, Any]) -> RunSpec:
    given = {name: value for name, value in fields.items() if value is not None}
    copies = {"inputs": list, "contexts": list, "properties": dict, "custom": dict, "tags": dict}
    begin: dict[str, Any] = {name: copy(given.pop(name, ())) for name, copy in copies.items()}
    begin.update((name, given.pop(name, None)) for name in ("type", "name", "parent"))
    return RunSpec(begin=Begin(**begin), **{"config": run_config(backend.db.store.options), **given})


def _as_worker(
    handle: RunHandle, execution: Execution | None, step: int = 0, relative_steps: bool = False, console: str = ""
) -> Run:
    """Rebuild a pickled run."""
    header = handle.header
    backend = Backend(AsyncStore(header.url, handle.config.options), prefix=header.prefix, actor=header.actor)
    run = Run(backend, RunSpec(begin=header.begin or Begin(type=RUN_TYPE), config=handle.config, ttl_s=0))
    run._console = console
    run._last_role, run._next_step, run._relative_steps = Participant(handle, execution), step, relative_steps
    return run
