"""Finds the run that a process continues or joins: by its id, its spool, or a caller's key."""

from __future__ import annotations

import asyncio
import hashlib
from functools import partial
from typing import Final, NamedTuple

from synod.metadata.backend import Backend
from synod.metadata.model import (
    COMPLETE,
    AnyObject,
    Execution,
)
from synod.metadata.runs.attempts.creation import find_parent
from synod.metadata.runs.attempts.order import compare_starts
from synod.metadata.runs.attempts.records import StoredAttempt, read_attempts
from synod.metadata.runs.lifecycle.experiments import read_former_names, read_named_experiment
from synod.metadata.runs.lifecycle.records import KEY_TAG, Header
from synod.metadata.storage.keys import EdgeCode

FAMILY_DIGITS: Final = 16
"""The external ids of runs with one key and one name of an experiment begin with this many equal digits."""


def external_id_for(experiment: str, key: str) -> str:
    """Return the external id of the run with a caller's key. It has the form of MLflow's run ids."""
    return hashlib.sha256(f"{experiment}\0{key}".encode()).hexdigest()[:32]


async def find_run(backend: Backend, ref: int | str) -> tuple[AnyObject | None, int]:
    """Return the run with an id or an external id, and the revision of the read. Raises `NotFound` for an id."""
    if isinstance(ref, int):
        revision = await backend.db.revision()
        return await backend.reader.get(ref, at=revision), revision
    (item,), revision = await backend.db.snapshot([backend.keys.external(ref)])
    return None if item is None else await backend.reader.get(int(item.value), at=revision), revision


class Target(NamedTuple):
    """The run that an attempt continues or joins."""

    run: AnyObject | None
    revision: int
    external_id: str = ""
    """Without a run: the external id under which to create it, if that differs from the header's."""
    warning: str = ""
    rivals: tuple[AnyObject, ...] = ()
    """For a rank: the runs with its key, under parents without one, that have an attempt of a launch like its own."""


async def find_target(backend: Backend, header: Header, *, joining: bool = False, replay: bool = False) -> Target:
    """Return the run that a header refers to.

    ``joining`` is for a rank that looks for the attempt of its rank 0, and ``replay`` for the upload of a spool.
    """
    if header.id or header.attempt is None or header.begin is None or not isinstance(header.ref, str):
        return Target(*await find_run(backend, header.ref))
    (own,), revision = await backend.db.snapshot([backend.keys.spool(header.key)])
    if own is not None and (run := (await backend.reader.objects_at([int(own.value)], revision))[0]):
        return Target(run, revision)
    return await _KeyLookup(backend, header, revision, joining=joining, replay=replay).find()


class _KeyLookup:
    """Finds the run with a caller's key, which belongs to an experiment under any of its names, and to a parent.

    A run that is now in another experiment, or is under another parent, may be the job's own or another job's. It is
    resumed with a warning, but never from step 0.
    """

    def __init__(self, backend: Backend, header: Header, revision: int, *, joining: bool, replay: bool) -> None:
        assert header.begin is not None
        assert header.attempt is not None
        self._backend, self._begin, self._attempt = backend, header.begin, header.attempt
        self._spool, self._revision, self._joining, self._replay = header.key, revision, joining, replay
        self._external_id, self._key = str(header.attempt.run), header.begin.tags.get(KEY_TAG)
        self._rivals: tuple[AnyObject, ...] = ()

    async def find(self) -> Target:
        """Return the run that the key resumes, or else the external id for a new run. Writes nothing."""
        backend, revision, key = self._backend, self._revision, self._key
        name = next(iter(self._begin.contexts), None)
        if key is None or not isinstance(name, str):
            return Target(*await find_run(backend, self._external_id))
        (experiment, former), family = await asyncio.gather(
            read_named_experiment(backend, name, revision), self._read_family(self._external_id)
        )
        runs = family + [run for each in former for run in await self._read_family(external_id_for(each, key))]
        if not runs:
            return Target(None, revision)
        contexts, parents, parent = await asyncio.gather(
            self._backend.reader.neighbour_ids([run.id for run in runs], EdgeCode.CONTEXTS, self._revision),
            self._backend.reader.neighbour_ids([run.id for run in runs], EdgeCode.PARENT_RUN, self._revision),
            find_parent(backend, self._begin, partial(backend.db.get_key, revision=revision)),
        )
        members = [run for run in runs if experiment in contexts[run.id]]
        departed = [run for run in family if experiment not in contexts[run.id]]
        spared = [run for run in departed if await self._spares(run, name, experiment, contexts[run.id])]
        runs = members + [run for run in departed if run not in spared]
        own = self._choose_own(runs, parent, parents)
        run = own or await self._choose_other(parent or 0, [run for run in runs if run.id != parent], parents)
        if run is None:
            external_id = await self._choose_external_id(family, parent)
            return Target(None, revision, external_id, self._explain_new(name, spared, runs))
        return Target(run, revision, warning=self._explain_resumed(name, run, members, own), rivals=self._rivals)

    def _choose_own(self, runs: list[AnyObject], parent: int | None, parents: dict[int, list[int]]) -> AnyObject | None:
        """Return the first run that has the requested parent, or that has none if none was requested."""
        if self._begin.parent is not None:
            return next((run for run in runs if parent in parents[run.id]), None)
        if self._joining and len(runs) > 1:  # only rank 0 may have named a parent
            return None
        return next((run for run in runs if not parents[run.id]), None)

    def _explain_resumed(self, name: str, run: AnyObject, members: list[AnyObject], own: AnyObject | None) -> str:
        """Return a warning if the resumed run has another experiment or parent than was requested, or ""."""
        resumed = f"the key {self._key!r} resumes {run.label}"
        if run not in members:
            return (
                f"{resumed}, which is no longer in the experiment {name!r}. If this is another job, give it another key"
            )
        if own is None:
            return (
                f"{resumed}, which was not started under this parent. "
                "Give the parent a key too, so that its children are told from those of other parents"
            )
        return ""

    async def _read_family(self, external_id: str) -> list[AnyObject]:
        """Return the runs that were created with one key and one name of an experiment, newest first."""
        backend, revision = self._backend, self._revision
        items = await backend.db.read_prefix(backend.keys.external(external_id[:FAMILY_DIGITS]), revision)
        runs = await backend.reader.objects_at({int(item.value) for item in items}, revision)
        return sorted(filter(None, runs), key=lambda run: (run.create_time_ms, run.created), reverse=True)

    async def _find_attempts(self, run: AnyObject) -> list[StoredAttempt]:
        """Return this very attempt if a run has it, or for a rank, those of its launch.

        Launches are the same if they have one name. Where the launcher's name need not be unique, equal restart counts
        are enough.
        """
        launch, found = self._attempt.launch, []
        for stored in await read_attempts(self._backend, run.id, self._revision):
            same_restarts = launch.restarts and launch.restarts == stored.launch.restarts
            same_launch = launch.name == stored.launch.name or (same_restarts and not launch.unique)
            if stored.key == self._spool or (self._joining and same_launch):
                found.append(stored)
        return found

    async def _spares(self, run: AnyObject, name: str, experiment: int, contexts: list[int]) -> bool:
        """Return True if a run that has left the experiment must not be truncated, as it may be another job's."""
        step = self._attempt.step
        if step is None or await self._find_attempts(run):
            return False
        if step == 0 or not experiment:
            return step == 0
        # The run was moved, or else its experiment was renamed and another one has the name now.
        return any([name in await read_former_names(self._backend, each, self._revision) for each in contexts])

    async def _choose_other(
        self, parent: int, runs: list[AnyObject], parents: dict[int, list[int]]
    ) -> AnyObject | None:
        """Return a run of another parent, or of none. A parent without a key is new in every attempt and rank."""
        backend, revision, step = self._backend, self._revision, self._attempt.step
        has_parent = self._begin.parent is not None
        starts_over = step == 0
        is_spooled_owner = self._replay and not self._joining
        if is_spooled_owner and has_parent:  # the child to continue may be one that has not arrived yet
            runs = [run for run in runs if not parents[run.id]]
        if starts_over and is_spooled_owner:
            runs, starts_over = [run for run in runs if await self._lacks_beginning(run)], False
        if not runs or (not self._joining and (starts_over or (has_parent and not parent))):
            return None
        if has_parent:
            ids = sorted({parent}.union(*parents.values()) - {0})
            keys = await backend.db.fetch_all([backend.keys.tag(each, KEY_TAG) for each in ids], revision)
            keyed = {each for each, item in zip(ids, keys, strict=True) if item is not None}
            runs = [run for run in runs if not parents[run.id] or keyed.isdisjoint([parent, *parents[run.id]])]
        if self._joining:
            self._rivals = tuple([run for run in runs if await self._find_attempts(run)])
            if self._rivals:  # a live rank joins the newest only if that is running; a spool is compared with all
                return self._rivals[0]
        if starts_over or not runs:
            return None
        return await self._choose_alike(parent, runs, parents)

    async def _choose_alike(
        self, parent: int, runs: list[AnyObject], parents: dict[int, list[int]]
    ) -> AnyObject | None:
        """Return the newest run whose parent has the name and experiments of the new one, or else the only run."""
        backend, revision, step = self._backend, self._revision, self._attempt.step
        ids = sorted({parent}.union(*parents.values()) - {0})
        # Of several, any may be another job's. A rank only waits for its rank 0, so it cannot take the wrong one.
        only = runs[0] if len(runs) == 1 or self._joining else None
        if not parent:
            return only
        contexts = await self._backend.reader.neighbour_ids(ids, EdgeCode.CONTEXTS, self._revision)
        looks = {
            each.id: (each.name, contexts[each.id]) for each in await backend.reader.read_stored(ids, revision) if each
        }
        alike = (run for run in runs if all(looks[each] == looks.get(parent) for each in parents[run.id]))
        # Without a step, nothing says that the job has a checkpoint, so the parents must look alike.
        return next(alike, None if step is None else only)

    async def _lacks_beginning(self, run: AnyObject) -> bool:
        """Return True if a run begins from a checkpoint, with an attempt that provably started after this one."""
        attempts, own = await read_attempts(self._backend, run.id, self._revision), self._attempt
        record = StoredAttempt(
            key=self._spool,
            launch=own.launch,
            time_ms=own.time_ms,
            step=own.step,
            clock=own.clock,
            predecessors=own.predecessors,
        )
        return bool(attempts and attempts[0].step) and compare_starts(record, attempts[0]) < 0

    async def _choose_external_id(self, family: list[AnyObject], parent: int | None) -> str:
        """Return an unused external id. Processes of one job choose the same one, so only one creates the run."""
        (stored,) = await self._backend.reader.read_stored([parent], self._revision) if parent else [None]
        scope = "" if stored is None else f"{stored.id} {stored.create_time_ms}"  # a restored store reuses ids
        external_id, taken = self._external_id, {run.external_id for run in family}
        while external_id in taken:
            external_id = external_id[:FAMILY_DIGITS] + external_id_for(external_id, scope)[FAMILY_DIGITS:]
        return external_id

    def _explain_new(self, name: str, spared: list[AnyObject], others: list[AnyObject]) -> str:
        """Return the warning for a new run, if the job may have expected another one."""
        step = self._attempt.step
        if spared:
            reason = f"is no longer in the experiment {name!r}"
        elif others and (step or (step is None and isinstance(others[0], Execution) and others[0].state != COMPLETE)):
            reason = "has another parent"
        else:
            return ""
        run = (spared or others)[0]
        return (
            f"the key {self._key!r} starts a new run, because {run.label} {reason}. "
            f"To continue that run instead, pass resume={run.id}"
        )
