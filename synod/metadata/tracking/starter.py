"""The start of a live run: it is created, resumed or joined, which gives the process its role."""

from __future__ import annotations

import asyncio
import socket
import sys
import uuid
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from replica.client.errors import LeaseUnknown, SynodError
from synod.metadata.backend import Backend
from synod.metadata.model import Execution, now_ms
from synod.metadata.model.arguments import is_name_or_number
from synod.metadata.model.clocks import read_clock
from synod.metadata.model.errors import InvalidValue, NotFound
from synod.metadata.runs.attempts.creation import create_run, prepare_run
from synod.metadata.runs.attempts.order import AttemptUnknown
from synod.metadata.runs.attempts.records import NO_FENCE
from synod.metadata.runs.attempts.starter import AttemptStarter, Predecessor, bind_run, describe_run
from synod.metadata.runs.lifecycle.records import ATTEMPT_FORMAT, KEY_TAG, Attempt, Begin, Header, Launch
from synod.metadata.runs.lifecycle.states import read_owned_run
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.tracking.capture.system_metrics import SystemMonitor
from synod.metadata.tracking.processes.heartbeat import Heartbeat
from synod.metadata.tracking.processes.independent import is_alone
from synod.metadata.tracking.processes.launch import is_identified
from synod.metadata.tracking.processes.owner import Owner
from synod.metadata.tracking.processes.ranks import is_worker, wait_to_join
from synod.metadata.tracking.processes.worker import Participant, RunHandle
from synod.metadata.tracking.recorder import RunConfig
from synod.metadata.tracking.upload.flusher import ANSWER_TIMEOUT_S
from synod.metadata.tracking.upload.handover import find_live_spool, find_predecessors, find_spawner, recover_attempts


class RunSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The validated description of a run to start."""

    begin: Begin
    config: RunConfig
    ttl_s: float
    reclaim: bool = False
    params: Mapping[str, Any] = {}
    machine: SystemMonitor | None = None
    deferrable: bool = False
    """The run starts even if the store is unreachable, and is created there later."""
    attempt: Attempt | None = None
    """Names the run to resume or to join, for a job that may have several processes."""
    resumed: int | str | None = None
    step: int | None = None
    reopen: bool = False
    """Without `attempt`: the run to resume, the step at which it continues, and whether it may be complete."""


LEASE_RETRIES: Final = 3


class RunStarter:
    """Starts one run."""

    def __init__(self, backend: Backend, spec: RunSpec) -> None:
        self._backend, self._spec, self._begin = backend, spec, spec.begin
        self._heartbeat = Heartbeat(backend, spec.ttl_s, reclaim=spec.reclaim)
        self._execution: Execution | None = None
        self._predecessor: Predecessor | None = None
        self._first_step, self._resumed = spec.step or 0, 0

    async def start(self) -> tuple[Owner | Participant, int | None]:
        """Return the process's role, and its first default step; None if only the store knows that."""
        await self._identify_runs()
        backend, spec, attempt = self._backend, self._spec, self._spec.attempt
        header = Header(
            key=uuid.uuid4().hex,
            url=backend.db.store.url,
            prefix=backend.keys.prefix.decode(),
            actor=backend.db.actor,
            cluster=backend.db.store.options.cluster,
        )
        if attempt is not None:
            header = replace(header, attempt=attempt, format=ATTEMPT_FORMAT)
        if spec.deferrable:
            self._begin = replace(spec.begin, external_id=str(header.ref))
        role: Owner | Participant
        if _is_importing_parent_script() and (found := find_live_spool(replace(header, id=self._resumed))):
            handle = RunHandle(found[0], spec.config, socket.gethostname(), str(found[1]))
            role = Participant(handle, await self._try_read(handle.header))
        elif attempt is not None and await is_worker(backend, attempt):
            role = await self._join(_identify_launch(header, attempt))
        else:
            role = await self._own(header)
        if (attempt := role.header.attempt) is None:
            return role, self._first_step
        return role, attempt.step if attempt.first_step is None else attempt.first_step

    async def _identify_runs(self) -> None:
        """Look up the run to resume, and a name or ``#number`` of a parent or source. Spools and ranks need ids."""
        spec, identify = self._spec, partial(self._backend.resolver.identify, prefer_run=True)
        if spec.resumed is not None:
            self._resumed = await identify(spec.resumed)
        if spec.attempt is not None and not spec.deferrable:
            try:
                spec = replace(spec, attempt=replace(spec.attempt, run=await identify(spec.attempt.run)))
            except NotFound as error:
                error.advice = "name an existing run; to resume or else create one by a name of your choice, pass key="
                raise
        if is_name_or_number(parent := spec.begin.parent):
            if spec.config.offline:
                raise InvalidValue(f"the parent {parent} cannot be looked up offline: give its full id")
            spec = replace(spec, begin=replace(spec.begin, parent=await identify(str(parent))))
        fork = spec.begin.fork
        if fork is not None and is_name_or_number(fork.source):
            if spec.config.offline:
                raise InvalidValue(f"the run {fork.source} cannot be looked up offline: give its full id")
            fork = replace(fork, source=await identify(fork.source))
            spec = replace(spec, begin=replace(spec.begin, fork=fork))
        self._spec, self._begin = spec, spec.begin

    async def _join(self, header: Header) -> Participant:
        spec = self._spec
        if spec.deferrable and header.attempt is not None:  # the experiment and the parent qualify a key
            header = replace(header, begin=replace(self._begin, time_ms=header.attempt.time_ms))
        if not spec.config.offline:
            header = await wait_to_join(self._backend, header)
        if header.id:
            self._execution = await read_owned_run(self._backend, header)
        elif header.attempt is not None:
            self._execution = await self._try_read(header)
            begin = replace(self._begin, time_ms=header.attempt.time_ms)
            header = replace(header, begin=begin, attempt=replace(header.attempt, params=dict(spec.params)))
        return Participant(RunHandle(header, spec.config, socket.gethostname(), ""), self._execution, is_rank=True)

    async def take_over(self, rank: Participant) -> Owner | Participant:
        """Make a rank the owner of the run that it resumes, unless its rank 0 has come. Its earlier records follow."""
        try:
            if not await is_alone(self._backend, rank.header):
                return rank
        except AttemptUnknown:  # it goes on spooling, and `synod md sync` asks
            return rank
        worker, owner = rank.worker(), await self._own(rank.header)
        if worker.terminated:
            owner.on_sigterm()
        await owner.flusher.flush_briefly(ANSWER_TIMEOUT_S)
        await asyncio.to_thread(worker.release)
        return owner

    async def _try_read(self, header: Header) -> Execution | None:
        with suppress(SynodError):
            if isinstance(header.ref, int) and isinstance(run := await self._backend.reader.get(header.ref), Execution):
                return run
        return None

    async def _own(self, header: Header) -> Owner:
        spec, heartbeat = self._spec, self._heartbeat
        if spec.deferrable and header.attempt is not None:
            predecessors = find_predecessors(header, self._begin.fork)
            header = replace(header, attempt=replace(header.attempt, predecessors=predecessors))
        if spec.deferrable:
            header = replace(header, begin=replace(self._begin, time_ms=now_ms()))
        else:
            try:
                header = await self._register(header)
            except BaseException:
                await heartbeat.release()
                raise
            heartbeat.attach()
        owner = Owner(
            self._backend,
            header,
            spec.config,
            heartbeat,
            begin=self._begin,
            execution=self._execution,
            machine=spec.machine,
        )
        owner.flusher.uploader.run.compare_with(self._predecessor, spec.begin.name)
        tags = dict(spec.begin.tags)
        if spec.begin.fork is not None and spec.begin.fork.fallback_key:
            del tags[KEY_TAG]  # the store decides which of the two keys applies
        await owner.start(spec.params, tags)
        return owner

    async def _register(self, header: Header) -> Header:
        """Create or resume the run. An outage can outlast its new lease, and the transaction then has no effect."""
        register = self._create_or_resume if self._spec.attempt is None else self._start_attempt
        for _ in range(LEASE_RETRIES):
            try:
                return await register(header)
            except SynodError as error:
                # After a lost answer it is the cause: the resent copy's conditions held, so the first had no effect.
                if not (isinstance(error, LeaseUnknown) or isinstance(error.__cause__, LeaseUnknown)):
                    raise
        return await register(header)

    async def _start_attempt(self, header: Header) -> Header:
        backend = self._backend
        await recover_attempts(backend, header, self._spec.config.storage_options)
        grant = self._heartbeat.grant
        starter = AttemptStarter(backend, header, await prepare_run(backend, grant), connected=True, grant=grant)
        header = await starter.start()
        self._predecessor = starter.predecessor
        self._execution = await read_owned_run(backend, header)
        edges = backend.keys.edges_of(header.id, EdgeCode.CONTEXTS)
        contexts = await backend.db.read_ids(edges, backend.db.newest_revision)
        self._begin = describe_run(self._execution, contexts)
        return replace(header, begin=self._begin)

    async def _create_or_resume(self, header: Header) -> Header:
        backend, spec, fence = self._backend, self._spec, NO_FENCE
        if spec.resumed is None:
            run = await create_run(backend, spec.begin, await prepare_run(backend, self._heartbeat.grant))
            # The spool needs the values as the store has converted them.
            self._begin = replace(spec.begin, properties=run.properties, custom=run.custom, time_ms=run.create_time_ms)
        else:
            await recover_attempts(backend, replace(header, id=self._resumed), spec.config.storage_options)
            lease = await prepare_run(backend, self._heartbeat.grant)
            resume = Attempt(
                run=self._resumed,
                launch=Launch(name=header.key),
                time_ms=now_ms(),
                step=spec.step,
                reopen=spec.reopen,
                clock=read_clock(),
            )
            starter = AttemptStarter(backend, replace(header, attempt=resume), lease, connected=True)
            (run, fence, contexts), started = await starter.resume(self._resumed)
            self._begin, self._first_step = describe_run(run, contexts), started.first_step or 0
            self._predecessor = starter.predecessor
            assert starter.predecessor is not None
            resume = replace(resume, first_step=started.first_step, predecessors={starter.predecessor.key: False})
            header = replace(header, resume=resume, resume_turn=fence)
        self._execution = run
        return bind_run(backend, replace(header, begin=self._begin), run, turn=fence)


def _identify_launch(header: Header, attempt: Attempt) -> Header:
    """Return the header of a rank. Raises `InvalidValue` if it could take any launch of its run for its own."""
    if is_identified(attempt.launch):
        return header
    if spawner := find_spawner(header):
        return replace(header, attempt=replace(attempt, spawner=spawner))
    raise InvalidValue(
        f"rank {attempt.launch.rank} was not started: no variable of a launcher identifies its launch, so it could "
        "join another launch of the same run. In every rank, pass attempt= with a value that all ranks share and "
        "that changes with each restart. If this process trains on its own, pass rank=0"
    )


def _is_importing_parent_script() -> bool:
    """Return True while a spawned child repeats its parent's top-level statements, which must not resume its run."""
    module = sys.modules.get("multiprocessing.process")
    return module is not None and getattr(module.current_process(), "_inheriting", False)
