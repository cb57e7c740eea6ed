"""The methods of `AsyncMetadata` for runs that this process does not hold: read, move or cancel them, fail dead ones.

A run is an execution in state ``RUNNING`` plus a liveness key under a lease. When the process dies, the key expires,
and readers see the execution as failed from that revision on. `StoredRuns.reap` makes that permanent.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from replica.client.errors import PermissionDenied, StorageFull
from replica.text.output import natural_key
from synod.metadata.assets.ordering import sort_outputs
from synod.metadata.backend import Backend
from synod.metadata.model import CANCELED, FAILED, FILE_TYPE, LEASE_ENDED, Artifact, Context, Execution, Ref
from synod.metadata.model.arguments import id_of, storable_text
from synod.metadata.model.errors import WrongState
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.params import read_params
from synod.metadata.objects.properties import validate_name
from synod.metadata.objects.staging import roll_back_dead
from synod.metadata.runs.lifecycle.editing import move_run
from synod.metadata.runs.lifecycle.records import ERROR_CHARACTERS_MAX
from synod.metadata.runs.lifecycle.states import end_run
from synod.metadata.storage.keys import EdgeCode, trailing_id


class StoredRuns:
    """Reads, moves, cancels and reaps runs."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db = backend, backend.db

    async def child_runs(self, ref: Ref, *, at: int | None = None) -> list[Execution]:
        """Return the child runs of an execution, in id order."""
        return await self._backend.reader.neighbours(ref, EdgeCode.CHILD_RUNS, at, Execution)

    async def parent_run(self, ref: Ref, *, at: int | None = None) -> Execution | None:
        """Return the parent run of an execution, or None."""
        return next(iter(await self._backend.reader.neighbours(ref, EdgeCode.PARENT_RUN, at, Execution)), None)

    async def params(self, ref: Ref, *, at: int | None = None) -> dict[str, Any]:
        """Return the parameters of a run, by dotted name."""
        identity = id_of(ref)
        return (await read_params(self._db, [identity], await self._db.at(at)))[identity]

    async def files(self, ref: Ref, *, at: int | None = None) -> dict[str, Artifact]:
        """Return the files and directories that a run has logged, by name; of several with one name, the last."""
        return {each.name or "": each for each in await self.uploads(ref, at=at)}

    async def uploads(self, ref: Ref, *, at: int | None = None) -> list[Artifact]:
        """Return every file and directory that a run has logged, by name and then oldest first."""
        files = [
            each
            for each in await self._backend.reader.neighbours(ref, EdgeCode.OUTPUTS, at, Artifact)
            if each.type == FILE_TYPE
        ]
        return sorted(sort_outputs(files), key=lambda each: natural_key(each.name or ""))

    async def cancel(self, ref: Ref, reason: str = "cancelled from outside") -> Execution:
        """End a run as ``CANCELED``. Its process keeps running, and what that logs is still stored.

        The process can no longer move an alias with ``log_model``, complete the run, or publish declared outputs.
        Raises `WrongState` unless it is an unfinished run.
        """
        error = redact_urls(storable_text(reason))[:ERROR_CHARACTERS_MAX]
        ended = await end_run(self._backend, id_of(ref), CANCELED, error)
        if ended is None:
            found = await self._backend.reader.get(ref, at=self._db.newest_revision)
            raise WrongState(f"{found.label} is {getattr(found, 'state', 'a context')}, and not an unfinished run")
        return ended

    async def move_run(self, ref: Ref, experiment: str | int | Context, *, children: bool = True) -> None:
        """Move a run to another experiment, with its own models and traces. Its forks stay, and no file is copied.

        Args:
            experiment: the experiment, its id or its name. A new name creates it.
            children: also move the descendants that are in an experiment which the run leaves. They keep their others.

        Raises:
            NotFound: there is no such run, or no experiment with that id.
            WrongState: the experiment is marked as deleted.
            PartlyMoved: the run has moved, but not all that belongs to it. Nothing is lost; repeat the call.
        """
        is_name = isinstance(experiment, str)
        target = validate_name("the name of an experiment", experiment) if is_name else id_of(experiment)
        await move_run(self._backend, id_of(ref), target, children=children)

    async def reap(self) -> list[Execution]:
        """Mark the executions whose lease has expired as ``FAILED``, and return them. Any client may call it.

        It also finishes the deletions and renames, and rolls back publications, that dead processes left incomplete,
        and merges the recent metric points of all objects that hold no lease.
        """
        keys, revision = self._db.keys, await self._db.revision()
        if any(await self._db.fetch_prefixes([keys.deletions, keys.renamings, keys.stagings], revision)):
            await self._backend.deleter.finish_deletions()
            await self._backend.renamer.finish()
            await roll_back_dead(self._db)
            revision = await self._db.revision()
        found: list[Execution] = []
        async for page in self._db.scan_prefix(self._db.keys.running, revision, keys_only=True):
            ids = [trailing_id(item.key) for item in page]
            liveness = await self._db.fetch_all([self._db.keys.run_markers(each)[1] for each in ids], revision)
            for identity, item in zip(ids, liveness, strict=True):
                if item is None:
                    ended = await end_run(self._backend, identity, FAILED, LEASE_ENDED, dead=True)
                    found += [ended] if ended is not None else []
        with suppress(PermissionDenied, StorageFull):
            await self._backend.merger.merge_idle(revision)
        return found
