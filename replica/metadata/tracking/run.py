"""`Run`, the asyncio API of a live run. Its methods validate and append to the spool; few wait for the store."""

from __future__ import annotations

import asyncio
import os
import socket
import uuid
from collections.abc import Iterable, Mapping
from contextlib import suppress
from types import MappingProxyType, TracebackType
from typing import Any, Final, Self

import msgspec

from replica.client import AsyncStore
from replica.client.errors import Indefinite, Overloaded, StorageFull, SynodError, Unavailable
from replica.metadata.arguments import as_dict, as_text, id_of, path_to_text, storable_text
from replica.metadata.assets.aliases import model_aliases
from replica.metadata.backend import Backend, BackendOwner
from replica.metadata.errors import InvalidValue, NotFound, WrongState
from replica.metadata.lifecycle.attempts import AttemptStarter
from replica.metadata.lifecycle.creation import create_run, prepare_run
from replica.metadata.lifecycle.outputs import Output, OutputList, check_unclaimed
from replica.metadata.lifecycle.records import ATTEMPT_FORMAT, Attempt, Begin, End, Header
from replica.metadata.lifecycle.resume import NO_FENCE, next_step, resume_run
from replica.metadata.lifecycle.states import read_owned_run
from replica.metadata.model import CANCELED, COMPLETE, FAILED, RUN_TYPE, Artifact, Execution, Kind, Ref, now_ms
from replica.metadata.objects import staging
from replica.metadata.properties import (
    PROPERTIES_MAX,
    validate_custom,
    validate_json,
    validate_name,
    validate_properties,
)
from replica.metadata.storage.keys import EdgeCode
from replica.metadata.tracking.file_queue import FileQueue
from replica.metadata.tracking.files import validate_artifact_name
from replica.metadata.tracking.handover import recover_attempts
from replica.metadata.tracking.heartbeat import Heartbeat
from replica.metadata.tracking.independent import upload_own_attempts
from replica.metadata.tracking.owner import ANSWER_TIMEOUT_S, TERMINATED, Owner
from replica.metadata.tracking.ranks import is_worker, wait_to_join
from replica.metadata.tracking.recorder import Recorder, RunConfig, validate_params
from replica.metadata.tracking.records import Input
from replica.metadata.tracking.recovery import recover_before_resume
from replica.metadata.tracking.settings import logger
from replica.metadata.tracking.signals import SIGTERM, raised_by_handler
from replica.metadata.tracking.system_metrics import SystemMonitor
from replica.metadata.tracking.uploader import ERROR_CHARACTERS_MAX
from replica.metadata.tracking.worker import RunHandle, Worker, existing_worker, worker_for

EXIT_TIMEOUT_S: Final = 30.0
"""How long the end of a run waits for a store that commits nothing."""

EMPTY: Final[Mapping[str, Any]] = MappingProxyType({})

OUTAGE: Final = (Unavailable, Indefinite, Overloaded, StorageFull, TimeoutError)


class Run:
    """A live run, created by `AsyncMetadata.execution` or `AsyncMetadata.resume`.

    Forked children and processes that unpickle it are *workers*: they log to it, and cannot declare outputs or end it.
    """

    def __init__(
        self,
        store: Backend | BackendOwner,
        *,
        type: str,
        ttl_s: float,
        inputs: Iterable[tuple[str, int]] = (),
        contexts: Iterable[int | str] = (),
        name: str | None = None,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        parent: int | str | None = None,
        tags: Mapping[str, str | None] = EMPTY,
        resumed: int | None = None,
        step: int | None = None,
        machine: SystemMonitor | None = None,
        params: Mapping[str, Any] = EMPTY,
        reclaim: bool = False,
        config: RunConfig | None = None,
        deferrable: bool = False,
        reopen: bool = False,
        attempt: Attempt | None = None,
    ) -> None:
        """With ``deferrable`` the run starts even if the store is unreachable, and is created there later.

        With ``attempt`` it resumes or joins the run that this names.
        """
        backend = self._backend = store if isinstance(store, Backend) else store.backend
        self._key = uuid.uuid4().hex
        self._attempt = attempt
        self._rank_pid = 0
        """The process that has joined the run as a rank, until it leaves."""
        external_id = self._key if attempt is None else str(attempt.run)
        self._begin = Begin(
            type=type,
            name=name,
            external_id=external_id if deferrable else None,
            inputs=list(inputs),
            contexts=list(contexts),
            properties=dict(properties or {}),
            custom=dict(custom or {}),
            parent=parent,
            tags=dict(tags),
        )
        self._config = config or RunConfig(options=backend.db.store.options, exit_timeout_s=EXIT_TIMEOUT_S)
        self._heartbeat = Heartbeat(backend, ttl_s, reclaim=reclaim)
        self._resumed, self._step, self._reopen = resumed, step, reopen
        self._next_step = step or 0
        self._relative_steps = False
        """Default steps count from the attempt's first step, which only the store knows."""
        self._machine = machine
        self._params = params
        self._outputs = OutputList()
        self._properties: dict[str, Any] = {}
        self._custom: dict[str, Any] = {}
        self._execution: Execution | None = None
        self._owner: Owner | None = None
        self._handle: RunHandle | None = None
        self.pending = False
        """True once the run has ended with its result left in the spool, for ``synod md sync``."""

    @property
    def execution(self) -> Execution:
        """The execution, as this process last saw it."""
        if self._execution is None:
            if self._handle is None:
                raise WrongState("the run has not started; use it in a with block")
            raise WrongState(f"run {self.ref} is not in the store yet; flush() waits for that")
        return self._execution

    @property
    def id(self) -> int:
        """The execution's id; 0 while a run that started without the store has not reached it."""
        return self._current_handle().header.id

    @property
    def ref(self) -> int | str:
        """The reference to this run as a parent: its id, or until it has one, its external id."""
        return self._current_handle().header.ref

    @property
    def held(self) -> bool:
        """True if this process is known to hold the run's lease."""
        return self.is_owner and self._heartbeat.held

    @property
    def ended(self) -> bool:
        """True once this process has ended the run."""
        return self._owner is not None and self._owner.ended

    @property
    def is_owner(self) -> bool:
        """True in the process that started the run."""
        return self._owner is not None and self._owner.pid == os.getpid()

    # -------------------------------------------------------------------------------------------------------- starting

    async def begin(self) -> Self:
        """Start the run: the execution is ``RUNNING`` from here on."""
        if self._handle is not None:
            raise WrongState(f"execution {self.id} has already started; a run can be entered only once")
        backend = self._backend
        header = Header(
            key=self._key, url=backend.db.store.url, prefix=backend.keys.prefix.decode(), actor=backend.db.actor
        )
        if self._attempt is not None:
            header = msgspec.structs.replace(header, attempt=self._attempt, format=ATTEMPT_FORMAT)
            if await is_worker(backend, self._attempt):
                await self._join(header)
                return self
        earlier_s = 0.0
        if self._begin.external_id is not None:
            header = msgspec.structs.replace(header, begin=msgspec.structs.replace(self._begin, time_ms=now_ms()))
        elif self._attempt is not None:
            header = await self._start_attempt(header)
        else:
            created, fence = await self._create()
            earlier_s = created.properties.get("duration_s", 0.0)
            header = msgspec.structs.replace(
                header, id=created.id, created_ms=created.create_time_ms, turn=fence, store=backend.files.identity.id
            )
        owner = self._owner = Owner(
            backend, header, self._config, self._heartbeat, self._begin.type, earlier_s=earlier_s
        )
        self._handle = RunHandle(header, self._config, socket.gethostname(), str(owner.directory))
        try:
            owner.recorder.params(self._params)
            if self._attempt is not None:
                owner.recorder.attempt_tags(self._begin.tags)
            owner.start()
            if self._params or not header.id:
                await self._flush_briefly()
        except BaseException:
            owner.close(uploaded=True)
            raise
        self._continue_steps()
        if self._machine is not None:
            self._machine.start(owner.uploader.header.created_ms or now_ms(), self._log_system_metrics)
        return self

    async def _join(self, header: Header) -> None:
        if not self._config.offline:
            header = await wait_to_join(self._backend, header)
        if header.id:
            self._execution = await read_owned_run(self._backend, header)
        elif self._begin.external_id is not None and header.attempt is not None:
            header = msgspec.structs.replace(
                header,
                begin=msgspec.structs.replace(self._begin, time_ms=header.attempt.time_ms),
                attempt=msgspec.structs.replace(header.attempt, params=dict(self._params)),
            )
        self._handle, self._rank_pid = RunHandle(header, self._config, socket.gethostname(), ""), os.getpid()
        self._continue_steps()

    async def _start_attempt(self, header: Header) -> Header:
        backend = self._backend
        try:
            await recover_attempts(backend, header, self._config.storage_options)
            header = await AttemptStarter(backend, header, await prepare_run(backend, self._heartbeat.grant)).start()
            self._execution = await read_owned_run(backend, header)
            contexts = await backend.db.read_ids(
                backend.keys.edges_of(header.id, EdgeCode.CONTEXTS), backend.db.newest_revision
            )
        except BaseException:
            await self._heartbeat.release()
            raise
        self._begin = Begin(type=self._execution.type, contexts=[*contexts], tags=self._begin.tags)
        self._heartbeat.attach()
        return header

    def _continue_steps(self) -> None:
        if (attempt := self._current_handle().header.attempt) is not None:
            first_step = attempt.step if attempt.first_step is None else attempt.first_step
            self._next_step, self._relative_steps = first_step or 0, first_step is None

    async def _create(self) -> tuple[Execution, int]:
        backend, fence = self._backend, NO_FENCE
        try:
            if self._resumed is None:
                lease = await prepare_run(backend, self._heartbeat.grant)
                self._execution = await create_run(backend, self._begin, lease)
            else:
                await recover_before_resume(backend, self._resumed)
                lease = await prepare_run(backend, self._heartbeat.grant)
                self._execution, fence, contexts = await resume_run(
                    backend, self._resumed, lease, self._step, reopen=self._reopen
                )
                if self._step is None:
                    self._next_step = await next_step(backend, self._resumed)
                self._begin = Begin(type=self._execution.type, contexts=[*contexts])
                await staging.roll_back(backend.db, self._resumed)
        except BaseException:
            await self._heartbeat.release()
            raise
        self._heartbeat.attach()
        return self._execution, fence

    # --------------------------------------------------------------------------------------------------------- logging

    async def log(self, step: int, values: Mapping[str, Any]) -> None:
        """Log points of metrics; nested ones get dotted names. They go to the spool; this never waits for the store.

        Raises:
            WrongState: the run has ended.
            InvalidValue: a name, a value or the step is invalid; nothing of this call is kept.
        """
        self.record_points(step, values)

    async def _log_system_metrics(self, seconds: int, values: Mapping[str, float]) -> None:
        self.recorder().points(seconds, values)  # not `log`, which would move the default step

    def record_points(self, step: int, values: Mapping[str, float]) -> None:
        """Like `log`, but not a coroutine."""
        self._next_step = self.recorder().points(step, values) + 1
        self._relative_steps = False

    def log_metrics(self, metrics: Mapping[str, Any], step: int | None = None) -> None:
        """Like `log`, but skip an invalid value with one warning. The default step is the last one plus 1."""
        relative = self._relative_steps and step is None
        step = self._next_step if step is None else step
        self._next_step = self.recorder().points(step, metrics, skip_invalid=True, relative=relative) + 1
        self._relative_steps = relative

    def log_params(self, params: object, *, mask_secrets: bool | None = None) -> None:
        """Add or replace parameters: a mapping, dataclass or argparse namespace, flattened to dotted names.

        Secrets such as ``hf_token`` are masked, unless ``mask_secrets`` is False here or at the start of the run.
        """
        masked = self._config.mask_secrets if mask_secrets is None else mask_secrets
        self.recorder().params(validate_params(params, mask_secrets=masked))

    def set_tags(self, tags: Mapping[str, str | None]) -> None:
        """Set tags of the run; None removes one."""
        self.recorder().tags(tags)

    def log_input(self, ref: Ref | str, *, role: str = "") -> None:
        """Record that the run used an artifact, given as itself, by id, or as `AsyncMetadata.resolve` takes it."""
        used = as_text("a name", ref) if isinstance(ref, str) else id_of(ref)
        self.recorder().log.append(Input(used, as_text("a role", role)))

    async def log_artifact(
        self,
        source: Any,
        name: str | None = None,
        *,
        keep: int | None = None,
        pattern: str | None = None,
        background: bool = False,
    ) -> Artifact | None:
        """Store a file, directory, bytes, figure or image, and publish it at once as an output of the run.

        Args:
            name: a relative path such as ``plots/roc.png``; by default the file's own name.
            keep: then delete all but the run's last ``keep`` files of this name, as `AsyncMetadata.prune` does.
            pattern: a glob such as ``epoch-*.pt``, if ``keep`` counts files of different names.
            background: copy it to the spool and return None; a thread uploads it. `flush` and the end of the run wait
                for that. The call itself waits only while two or more uploads, of 64 MiB together, are pending.

        Returns None if the storage or the store is unreachable: the artifact then waits in the spool.

        Raises:
            InvalidValue: the source is missing or unsupported, or the name leaves its directory.
        """
        return await self.published(
            await asyncio.to_thread(self.store_artifact, source, name, keep, pattern, background=background)
        )

    async def log_model(
        self,
        path: str | os.PathLike[str],
        name: str,
        *,
        aliases: str | Iterable[str] = (),
        properties: Mapping[str, Any] | None = None,
        keep: int | None = None,
        background: bool = False,
    ) -> Artifact | None:
        """Store a file or directory as the next version of a model. It is published at once and survives a failed run.

        Args:
            aliases: ``"production"`` points ``name@production`` at this version.
            keep: then purge all but the run's last ``keep`` versions of this model, as `AsyncMetadata.prune` does.
            background: as for `log_artifact`. Versions are numbered in the order of the calls.

        Returns and raises as `log_artifact`.
        """
        return await self.published(
            await asyncio.to_thread(self.store_model, path, name, aliases, properties, keep, background=background)
        )

    def store_artifact(
        self,
        source: Any,
        name: str | None,
        keep: int | None = None,
        pattern: str | None = None,
        *,
        background: bool = False,
    ) -> str | None:
        """The blocking half of `log_artifact`."""
        if name is None:
            if not isinstance(source, str | os.PathLike):
                raise InvalidValue(f"a {type(source).__name__} needs a name, such as name='figure.png'")
            name = os.path.basename(os.path.abspath(source))
        return self.recorder().file(
            source,
            validate_artifact_name(name),
            model=False,
            aliases=[],
            properties={},
            keep=keep,
            pattern=pattern,
            background=background,
        )

    def store_model(
        self,
        path: str | os.PathLike[str],
        name: str,
        aliases: str | Iterable[str],
        properties: Mapping[str, Any] | None,
        keep: int | None = None,
        *,
        background: bool = False,
    ) -> str | None:
        """The blocking half of `log_model`."""
        if not isinstance(path, str | os.PathLike):
            raise InvalidValue(f"a model must be a file or directory, not a {type(path).__name__}: save it first")
        full = model_aliases(validate_artifact_name(name), aliases)
        return self.recorder().file(
            path,
            name,
            model=True,
            aliases=full,
            properties=validate_custom(properties),
            keep=keep,
            background=background,
        )

    async def published(self, external_id: str | None) -> Artifact | None:
        """Wait briefly until a logged file is in the store, and return its artifact."""
        if (worker := self.worker()) is not None:
            return await asyncio.to_thread(worker.published, external_id)
        with suppress(SynodError, TimeoutError):
            if external_id is not None and await self._flush_briefly():
                uploader = self._owned().uploader
                return await uploader.while_answered(uploader.artifact(external_id), ANSWER_TIMEOUT_S)
        return None

    async def flush(self) -> None:
        """Wait until what was logged is in the store. On an error it stays in the spool. Offline, this does nothing."""
        if (worker := self.worker()) is not None:
            await asyncio.to_thread(worker.flush_all)
        elif self._owner is not None and not self._owner.ended and not self._config.offline:
            self._execution = (await self._owner.flush())[0] or self._execution
            await self._owner.recorder.files.flush()

    async def _flush_briefly(self, timeout_s: float = ANSWER_TIMEOUT_S) -> bool:
        """Flush unless the store is unreachable. Returns True if it was flushed."""
        owner = self._owned()
        if owner.unreachable:
            return False
        try:
            result = await owner.uploader.while_answered(owner.flush(), timeout_s)
        except (*OUTAGE, NotFound) as error:
            # A parent that started in an outage may reach the store a moment after its child does.
            if isinstance(error, NotFound) and not isinstance(self._begin.parent, str):
                raise
            owner.warn_unreachable(getattr(error, "reason", f"no answer from {self._backend.db.store.url}"))
            return False
        self._execution = result[0] or self._execution
        return True

    # --------------------------------------------------------------------------------------------------------- outputs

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

        This does not contact the store: a taken name, or a type or property that this object has not seen, is rejected
        only at the end. ``await run.add_output(...)`` checks those at the call.

        Raises:
            WrongState: the run has ended, or this process is a worker.
            InvalidValue, AlreadyExists, UnitTooLarge: it cannot be published, or not together with the others.
        """
        self._expect_owner("declare outputs")
        arguments = {
            "type": as_text("a type", type),
            "name": None if name is None else validate_name("a name", name),
            "uri": as_text("uri", path_to_text(uri)),
            "digest": as_text("digest", digest),
            "properties": as_dict(properties, "properties"),
            "custom": validate_custom(custom),
            "external_id": None if external_id is None else validate_name("an external id", external_id),
        }
        output = Output(arguments=arguments, role=as_text("a role", role), id=0)
        run_type = self._backend.types.known_type("execution", self._begin.type)
        self._outputs.add(self._backend, output, run_type, len(self._begin.contexts))
        return output

    async def add_output(self, type: str, **fields: Any) -> Output:
        """Like `output`, but first check the type and the name against the store, if it is reachable."""
        self._expect_owner("declare outputs")
        name, external_id = fields.get("name"), fields.get("external_id")
        if not self.knows("artifact", type, fields.get("properties")):
            await self.verify("artifact", type, fields.get("properties"))
        await self._if_reachable(check_unclaimed, self._backend, type, name, external_id)
        return self.output(type, **fields)

    def knows(self, kind: Kind, name: str, properties: Mapping[str, Any] | None) -> bool:
        """Return True if `output` and `set` can check these properties without `verify`."""
        self._expect_owner("change the run")
        typedef = self._backend.types.known_type(kind, as_text("a type", name))
        return typedef is not None and as_dict(properties, "properties").keys() <= typedef.properties.keys()

    async def verify(self, kind: Kind, name: str, properties: Mapping[str, Any] | None) -> None:
        """Check properties against the store's current type, if the store is reachable.

        Raises:
            UnknownType, UnknownProperty, WrongValue: they do not fit.
        """

        async def check() -> None:
            validate_properties(await self._backend.types.learn_type(kind, name), as_dict(properties, "properties"))

        await self._if_reachable(check)

    async def _if_reachable(self, check: Any, *arguments: Any) -> None:
        owner = self._owned()
        if not owner.unreachable:
            try:
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    await check(*arguments)
            except OUTAGE:
                owner.warn_unreachable(f"no answer from {self._backend.db.store.url}")

    @property
    def type(self) -> str:
        """The name of the run's type."""
        return self._begin.type

    def set(self, *, properties: Mapping[str, Any] | None = None, custom: Mapping[str, Any] | None = None) -> None:
        """Set properties of the execution when it completes; None removes one.

        Raises:
            WrongState: the run has ended, or this process is a worker.
            InvalidValue: a value is invalid; nothing was set.
        """
        self._expect_owner("set properties")
        given, custom_values = as_dict(properties, "properties"), validate_custom(custom)
        typedef = self._backend.types.known_type("execution", self._begin.type)
        # A property that this object has not seen may have been declared by others.
        known = (
            {}
            if typedef is None
            else validate_properties(typedef, {name: given[name] for name in given.keys() & typedef.properties.keys()})
        )
        given = {name: known[name] if name in known else validate_json(name, value) for name, value in given.items()}
        if len(self._custom.keys() | custom_values.keys()) > PROPERTIES_MAX:
            raise InvalidValue(f"an execution has at most {PROPERTIES_MAX} custom properties; use log_params for more")
        self._properties.update(given)
        self._custom.update(custom_values)

    # ---------------------------------------------------------------------------------------------------------- ending

    async def complete(self) -> Execution:
        """Publish the outputs, all or none, and end as ``COMPLETE``; also after SIGTERM.

        If the store stays unreachable for ``exit_timeout_s``, the result is left in the spool and `pending` is set.

        Raises:
            RunLost: the run was resumed, cancelled or deleted, or its lease ended while the process was paused.
        """
        if queue := self.pending_files():
            await queue.wait_async()
        self.record_completion()
        await self.upload_end()
        return self.execution

    async def abort(self, state: str, error: str) -> None:
        """End as ``FAILED`` or ``CANCELED``; no outputs are published."""
        if state not in {FAILED, CANCELED}:
            raise InvalidValue(f"an aborted run must be {FAILED} or {CANCELED}, not {state!r}")
        if not self._owned().ended:
            self._expect_owner("end the run").end(End(state, storable_text(error)[:ERROR_CHARACTERS_MAX]))
            await self.upload_end(failing=True)

    async def finish(self, error: BaseException | None) -> None:
        """Leave the block, with the exception that ends it, if any. In a worker, this leaves the run as it is."""
        if queue := self.pending_files(error):
            try:
                await queue.wait_async()
            except asyncio.CancelledError as interruption:
                queue.close()
                await self.finish(interruption)
                raise
        if (state := self.record_end(error)) is not None:
            await self.upload_end(failing=state != COMPLETE)

    def pending_files(self, error: BaseException | None = None) -> FileQueue | None:
        """Return the queue to wait for before the run completes, so that a run killed meanwhile can be resumed."""
        owner = self._owner
        if owner is None or not self.is_owner or owner.ended or owner.unreachable or not _is_clean(error):
            return None
        return owner.recorder.files

    def record_completion(self) -> None:
        """The half of `complete` that writes the result to the spool."""
        end = End(COMPLETE, outputs=self._outputs.specs(), properties=self._properties, custom=self._custom)
        self._expect_owner("end the run").end(end)

    def record_end(self, error: BaseException | None) -> str | None:
        """The half of `finish` that writes the result to the spool. Returns the state, or None if it wrote none."""
        owner = self._owner
        if owner is None or not self.is_owner or owner.ended:
            return None
        if error is not None and raised_by_handler(error.__traceback__):
            owner.on_sigterm()
        clean = _is_clean(error)
        if clean and not owner.terminated:
            self.record_completion()
            return COMPLETE
        if owner.terminated:
            if self._outputs.items:
                logger.warning("run %s received SIGTERM, so its outputs are not published", self.ref)
            end = End(CANCELED, TERMINATED if error is None or clean else f"{TERMINATED} ({_reason(error)})")
        else:
            end = _end_for(error)
        owner.end(end)
        return end.state

    async def upload_end(self, *, failing: bool = False) -> None:
        """Upload the recorded result. With ``failing``, log errors so as not to mask the application's."""
        owner = self._owned()
        if self._machine is not None:
            await self._machine.stop()
        try:
            result = await owner.finish()
        except SynodError as problem:
            if not failing:
                raise
            logger.warning("the end of run %s was not recorded: %s", self.ref, problem.reason)
            return
        self.pending = result is None
        if result is not None:
            self._execution = result[0] or self._execution
            for output, artifact in zip(self._outputs.items, result[1], strict=False):
                output.artifact, output.id = artifact, 0 if artifact is None else artifact.id

    def abandon(self) -> None:
        """Release the spool without uploading it. Does nothing once the run's end has been uploaded."""
        if self.is_owner:
            self._owned().close(uploaded=False)

    async def __aenter__(self) -> Self:
        return await self.begin()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.finish(error)

    # ----------------------------------------------------------------------------------------------- owner and workers

    def recorder(self) -> Recorder:
        """Return this process's recorder. Raises `WrongState` if the run has not started or has ended."""
        owner = self._owner
        if owner is None or owner.pid != os.getpid():
            recorder = worker_for(self._current_handle()).recorder
        elif owner.ended:
            raise WrongState(f"execution {self.ref} has ended, so nothing more can be logged to it")
        else:
            recorder = owner.recorder
            owner.warn_if_fenced()
        SIGTERM.install()
        return recorder

    def worker(self) -> Worker | None:
        """Return this process's worker, or None in the owner."""
        return None if self.is_owner else worker_for(self._current_handle())

    def leave(self, error: BaseException | None) -> bool:
        """Upload this rank's log, and release its worker. Returns False in other processes, or if repeated."""
        if self._rank_pid != os.getpid():
            return False
        self._rank_pid = 0
        if (worker := existing_worker(self._current_handle())) is not None:
            if not (header := worker.recorder.header).id and header.attempt is not None:
                end = End(CANCELED, TERMINATED) if worker.terminated else _end_for(error)
                attempt = msgspec.structs.replace(header.attempt, end=end)
                worker.recorder.identify(msgspec.structs.replace(header, attempt=attempt))
            worker.release()
            self.pending = worker.pending
            self._handle = self._current_handle()._replace(header=worker.recorder.header)
        return True

    async def upload_if_independent(self) -> None:
        """After `leave`: give a task whose rank 0 never came a run of its own."""
        handle = self._current_handle()
        if self._attempt is None or handle.header.id or self._config.offline:
            return
        if not (self._attempt.launch.explicit or self._attempt.launch.distributed):
            identity = await upload_own_attempts(self._backend, handle.header, self._config.storage_options)
            self._handle = handle._replace(header=msgspec.structs.replace(handle.header, id=identity))
            self.pending = not identity

    def _owned(self, what: str = "do that") -> Owner:
        self._current_handle()
        if self._owner is None or not self.is_owner:
            raise WrongState(f"only the process that started run {self.ref} can {what}; workers log to it")
        return self._owner

    def _expect_owner(self, what: str) -> Owner:
        owner = self._owned(what)
        self.recorder()
        return owner

    def _current_handle(self) -> RunHandle:
        if self._handle is None:
            raise WrongState("the run has not started; use it in a with block")
        if self._owner is not None and self._handle.header is not self._owner.uploader.header:
            self._handle = self._handle._replace(header=self._owner.uploader.header)
        elif self._owner is None and not self._handle.header.id and (worker := existing_worker(self._handle)):
            self._handle = self._handle._replace(header=worker.recorder.header)
        return self._handle

    def __reduce__(self) -> tuple[Any, ...]:
        return _as_worker, (self._current_handle(), self._execution, self._next_step, self._relative_steps)


def _as_worker(handle: RunHandle, execution: Execution | None, step: int = 0, relative_steps: bool = False) -> Run:
    """Rebuild a pickled run."""
    header = handle.header
    backend = Backend(AsyncStore(header.url, handle.config.options), prefix=header.prefix, actor=header.actor)
    kind = RUN_TYPE if execution is None else execution.type
    run = Run(backend, type=kind, ttl_s=0, step=step, config=handle.config)
    run._key, run._handle, run._execution = header.key, handle, execution
    run._relative_steps = relative_steps
    return run


def _is_clean(error: BaseException | None) -> bool:
    return error is None or (isinstance(error, SystemExit) and error.code in (None, 0))


def _end_for(error: BaseException | None) -> End:
    if error is None or _is_clean(error):
        return End(COMPLETE)
    return End(CANCELED if isinstance(error, asyncio.CancelledError | KeyboardInterrupt) else FAILED, _reason(error))


def _reason(error: BaseException) -> str:
    """Format an exception in one line. Its ``__str__`` is application code, which may itself fail."""
    kind = type(error).__name__
    try:
        return storable_text(f"{kind}: {error}")[:ERROR_CHARACTERS_MAX]
    except Exception as problem:  # noqa: BLE001 - the user's own error matters more
        return f"{kind} (its message could not be formatted: {type(problem).__name__})"
