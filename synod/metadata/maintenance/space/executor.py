"""Execution of a deletion plan, in transactions that each leave the store consistent.

A transaction requires that its objects and their owners are unchanged since the plan, and have no new edge, alias or
fork. Owners go last, so an interrupted deletion can be repeated. A run with up to about ten files takes one
transaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple, TypeAlias

from replica.client.errors import Conflict
from synod.metadata.assets.versions import PURGED_ALONE, PURGED_WITH_RUN
from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.planner import Planner, Scope, Step
from synod.metadata.maintenance.space.provenance import ProvenanceKeeper
from synod.metadata.maintenance.space.reports import Deletion, Progress, ignore_progress
from synod.metadata.maintenance.space.survivors import preserve_survivors
from synod.metadata.model import EXPERIMENT, FILE_TYPE, RESERVED, Artifact, Execution
from synod.metadata.model.errors import MetadataError, NotFound, PartlyDeleted
from synod.metadata.objects.reader import decode_edge
from synod.metadata.objects.staging import roll_back_dead
from synod.metadata.runs.attempts.forks import has_new_forks, read_forks
from synod.metadata.runs.attempts.selections import copy_beginning
from synod.metadata.runs.lifecycle.moves import finish_moves, read_intents
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder

Selector: TypeAlias = Callable[[int], Awaitable[Sequence[int]]]
"""Returns the ids of the targets at a revision."""

PLANS_MAX: Final = 16
"""Plans that other writers may outdate before a deletion gives up."""

BATCH_OPERATIONS: Final = OPERATIONS_MAX - 16
OBJECT_OPERATIONS: Final = 14
"""Conditions and writes for one object, without its edges, owners and index entries."""

EDGE_KEYS_MAX: Final = 120
"""The edges of an object with more keys than this are removed in transactions of their own."""


class _PlanOutdated(Exception):
    """Another client has changed an object of the plan."""


class _Write(NamedTuple):
    step: Step
    edge_keys: list[bytes]
    final: bool
    """It removes the object too."""
    operations: int


class PlanExecutor:
    """Deletes objects, and adds them to a report."""

    def __init__(self, backend: Backend, report: Deletion, progress: Progress = ignore_progress) -> None:
        self._backend, self._keys = backend, backend.keys
        self._report, self._progress = report, progress
        self.artifacts: list[Artifact] = []
        """The deleted and purged artifacts, as they were before."""
        self.traced: set[int] = set()
        """The planned experiments that have traces. The caller deletes those, or leaves them to gc."""

    async def delete(self, select: Selector, scope: Scope) -> None:
        """Plan and execute a deletion, and again if it races with a writer. Raises the planner's errors, `Conflict`."""
        db, report = self._backend.db, self._report
        # The targets before any moves were finished. A filter may match other runs afterwards, and those stay.
        before_moves: set[int] | None = None
        for _ in range(PLANS_MAX):
            # The edges that a dead run has staged would dangle.
            revision = await (db.revision() if report.dry_run else roll_back_dead(db))
            planner = Planner(self._backend, scope, revision)
            try:
                targets = [each for each in await select(revision) if before_moves is None or each in before_moves]
                steps = await planner.plan(targets)
                if before_moves is None and not report.dry_run and await self._finish_moves(steps, revision):
                    before_moves = set(targets)
                    continue
                self.traced.update(step.node.obj.id for step in steps if step.node.has_traces)
                forks = await self._preserve_forks(steps, revision)
                if not report.dry_run:
                    await ProvenanceKeeper(self._backend, revision).preserve(steps, forks)
                    await preserve_survivors(self._backend, steps, revision)
                await self._execute(steps, revision)
            except _PlanOutdated:
                continue
            except MetadataError as error:
                if self._done:
                    raise PartlyDeleted(f"{self._done} objects were deleted, and then: {error.reason}") from error
                raise
            for identity, why in planner.kept.items():
                report.kept.setdefault(identity, why)  # the selector's own reason says what to do
            kept = report.kept.items()
            report.kept = {key: why for key, why in kept if key not in report.deleted and key not in report.purged}
            return
        text = f"the deletion conflicted with other writers {PLANS_MAX} times"
        raise PartlyDeleted(f"{self._done} objects were deleted, and then {text}") if self._done else Conflict(text)

    @property
    def _done(self) -> int:
        return 0 if self._report.dry_run else len(self._report.deleted) + len(self._report.purged)

    async def _finish_moves(self, steps: list[Step], revision: int) -> bool:
        """Finish the moves that may need a planned run to find its children and traces. Returns True if there were any.

        An experiment goes without that: the planner refuses one that a move has left, and into its target a move would
        only bring more to delete.
        """
        objects = [step.node.obj for step in steps]
        if any(obj.type == EXPERIMENT for obj in objects) or not any(isinstance(obj, Execution) for obj in objects):
            return False
        if not await read_intents(self._backend, revision):
            return False
        await finish_moves(self._backend, revision, skip_stuck=True)
        return True

    async def _preserve_forks(self, steps: list[Step], revision: int) -> dict[int, int]:
        """Report the forks that outlive their source, and give them their beginnings before anything is deleted.

        Returns the source of every fork.
        """
        runs = {step.node.obj.id: step.node.obj for step in steps if isinstance(step.node.obj, Execution)}
        sources = await read_forks(self._backend, runs.values(), revision)
        staying = [fork for fork in sources if fork not in runs]
        for fork in filter(None, await self._backend.reader.read_stored(staying, revision)):
            if not self._report.dry_run:
                try:
                    await copy_beginning(self._backend, fork.id, sources[fork.id], revision)
                except NotFound:
                    raise _PlanOutdated from None
            self._report.forks[fork.id] = fork.label
        return sources

    async def _execute(self, steps: list[Step], revision: int) -> None:
        backend, report, done = self._backend, self._report, 0
        for batch in self._batches(steps):
            self._progress("deleting objects", done, len(steps))
            nodes = [write.step.node for write in batch if write.final]
            if report.dry_run:
                owners = {node.obj.id for node in nodes if not node.is_version and node.obj.type != FILE_TYPE}
                sizes = (backend.point_space.size(owner, backend.db.newest_revision) for owner in owners)
                report.point_bytes += sum(await asyncio.gather(*sizes))
            else:
                inputs = [
                    self._keys.object(obj.id) for write in batch for obj in (write.step.node.obj, *write.step.owners)
                ]
                await backend.db.transact("delete", partial(self._write, batch, revision), prefetch=inputs)
                await backend.deleter.finish([node.obj.id for node in nodes if not node.is_version])
            for node in nodes:
                (report.purged if node.is_version else report.deleted)[node.obj.id] = node.obj.label
                if isinstance(node.obj, Artifact):
                    self.artifacts.append(node.obj)
            done += len(nodes)

    def _batches(self, steps: list[Step]) -> Iterator[list[_Write]]:
        """Split a plan into transactions, keeping a run and its artifacts together if they fit."""
        batch: list[_Write] = []
        used, removed = 0, set[int]()
        for _, family in groupby(steps, _family):
            writes = [write for step in family for write in self._writes(step, removed)]
            needed = sum(write.operations for write in writes)
            for write in writes:
                if batch and used + max(needed, write.operations) > BATCH_OPERATIONS:
                    yield batch
                    batch, used = [], 0
                batch.append(write)
                used, needed = used + write.operations, 0
        if batch:
            yield batch

    def _writes(self, step: Step, removed: set[int]) -> Iterator[_Write]:
        obj, keys = step.node.obj, list[bytes]()
        if not step.node.is_version:
            for code, others in step.node.edges.items():
                for other in others:
                    if other not in removed and (edge := decode_edge(obj.id, code, other, b"")):
                        keys += self._keys.edge(edge.kind, edge.source, edge.target)
            removed.add(obj.id)
        # Any property may have an index entry, and so may the URI and digest in a user's type.
        fixed = OBJECT_OPERATIONS + len(step.owners) + len(obj.properties) + (0 if obj.type.startswith(RESERVED) else 2)
        fixed += isinstance(obj, Execution)  # the condition on its forks
        for begin in range(0, len(keys) or 1, EDGE_KEYS_MAX):
            chunk = keys[begin : begin + EDGE_KEYS_MAX]
            yield _Write(step, chunk, begin + EDGE_KEYS_MAX >= len(keys), fixed + len(chunk))

    async def _write(self, batch: list[_Write], revision: int, txn: TransactionBuilder) -> None:
        keys = self._keys
        for write in batch:
            for obj in (write.step.node.obj, *write.step.owners):
                if (item := await txn.get(keys.object(obj.id))) is None or item.mod_revision != obj.revision:
                    raise _PlanOutdated
            for key in write.edge_keys:
                txn.delete(key)
        nodes = [write.step.node for write in batch if write.final]
        owned = {write.step.node.obj.id for write in batch if write.step.owners}
        edges = await asyncio.gather(*(txn.get_prefix(keys.edges_of(node.obj.id)) for node in nodes))
        for node, items in zip(nodes, edges, strict=True):
            planned = {keys.edge_at(node.obj.id, code, other) for code, ids in node.edges.items() for other in ids}
            implicit = {keys.edge_at(node.obj.id, EdgeCode.CONTEXTS, each) for each in node.implicit_contexts}
            # An implicit membership that has lost its role is as good as a new one.
            if any(item.key not in planned or (item.key in implicit and not item.value) for item in items):
                raise _PlanOutdated
            if isinstance(node.obj, Execution) and await has_new_forks(self._backend, txn, node.obj, revision):
                raise _PlanOutdated
            if isinstance(node.obj, Artifact) and node.is_version:
                await self._backend.assets.write_purge(
                    txn, node.obj, PURGED_WITH_RUN if node.obj.id in owned else PURGED_ALONE
                )
            else:
                await self._backend.deleter.write_deletion(txn, node.obj)


def _family(step: Step) -> int:
    obj = step.node.obj
    return step.owners[-1].id if isinstance(obj, Artifact) and step.owners else obj.id
