"""Makes a run's belongings follow it to another experiment.

They may be too many for one transaction. So the transaction that moves the run also writes an *intent*, which is
deleted after the last of them has followed. Any client can finish a move from its intent, and no experiment is marked
as deleted, collected or deleted while an intent says that a run has left it. A move finds belongings through their run,
so the deletion of a run finishes the moves first.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.client import KeyValue
from synod.metadata.backend import Backend
from synod.metadata.model import ARTIFACT_URI, LOGGED_MODEL_TYPE, RUNNING, Artifact, Context, Execution
from synod.metadata.model.errors import InvalidValue, UnitTooLarge, logger
from synod.metadata.model.homes import rank_homes
from synod.metadata.model.identifiers import artifact_uri_of
from synod.metadata.runs.lifecycle.belongings import (
    BelongingsReader,
    classify_output,
    read_children,
    run_of_trace,
    takes,
)
from synod.metadata.runs.lifecycle.experiments import experiments_of, read_experiments, read_experiments_of_all
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.codec import decode_object, encode
from synod.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder
from synod.metadata.traces.records import TraceTable, decode_record

RUNS_IN_FLIGHT: Final = 16

EDGES_PER_TRANSACTION: Final = OPERATIONS_MAX // 5
"""Each takes two writes, and a condition on either end."""


class MoveIntent(msgspec.Struct, frozen=True, array_like=True):
    """A move whose run has arrived. It may only gain fields with defaults."""

    run: int
    target: int
    left: frozenset[int]
    """The experiments that the run has left."""
    children_from: frozenset[int]
    """The experiments whose child runs follow."""


_decode_intent: Final = msgspec.msgpack.Decoder(MoveIntent).decode


class _IntentOutdated(Exception):
    """Another client has finished the move, or has moved the run again."""


async def write_intent(
    backend: Backend, txn: TransactionBuilder, run: int, former: Sequence[Context], target: int, *, children: bool
) -> None:
    """Add the intent to the transaction that moves a run. It absorbs that of an unfinished move."""
    key, left = backend.keys.move(run), frozenset(each.id for each in former)
    # A child that has arrived may still have belongings on the way.
    children_from = left | {target} if children else frozenset()
    if (item := await txn.get(key)) is not None:
        unfinished = _decode_intent(item.value)
        left, children_from = left | unfinished.left, children_from | unfinished.children_from
    txn.put(key, encode(MoveIntent(run, target, left - {target}, children_from)))


async def read_intents(backend: Backend, revision: int) -> list[MoveIntent]:
    """Return the unfinished moves."""
    return [_decode_intent(item.value) for item in await backend.db.read_prefix(backend.keys.moves, revision)]


async def read_following_children(backend: Backend, revision: int) -> dict[int, int]:
    """Return the child runs that the unfinished moves take along, each with the experiment that it joins."""
    return {
        child: intent.target
        for intent in await read_intents(backend, revision)
        for child in await read_children(backend, [intent.run], intent.children_from, revision)
    }


async def finish_moves(backend: Backend, revision: int, *, skip_stuck: bool = False) -> None:
    """Finish the moves that are unfinished at a revision.

    A move is *stuck* if it would make the record of a child or a trace too large. With ``skip_stuck``, that is only
    logged, so that the record can still be deleted.
    """
    db = backend.db

    async def finish(reader: BelongingsReader, item: KeyValue) -> bytes | None:
        try:
            await _Move(backend, reader, item).finish()
        except _IntentOutdated:
            return item.key
        except (UnitTooLarge, InvalidValue) as error:
            if not skip_stuck:
                raise
            logger.warning(
                "the move of the run %d cannot be finished, so children or traces stay in its former experiment: %s",
                _decode_intent(item.value).run,
                error.reason,
            )
        return None

    items = await db.read_prefix(backend.keys.moves, revision)
    while items:
        results = await map_concurrently(partial(finish, BelongingsReader(backend)), items, RUNS_IN_FLIGHT)
        if not (outdated := list(filter(None, results))):
            return
        items = list(filter(None, await db.fetch_all(outdated, await db.revision())))


def with_artifact_uri(run: Execution, former: Sequence[Context]) -> Execution:
    """Return a run that stores its artifact URI, which would otherwise change with its experiments."""
    return replace(run, custom=run.custom | {ARTIFACT_URI: artifact_uri_of(run, former)})


def warn_if_running(txn: TransactionBuilder, run: Execution) -> None:
    """Warn that what a moved run logs from now on may not follow it."""
    if run.state == RUNNING:
        txn.warnings.append(
            f"{run.label!r} has not ended, and its process may still log to its former experiment. Check that one "
            "before you delete it"
        )


class _Move:
    """The execution of one intent. Each step reads the newest revision, since a long move outlasts the history."""

    def __init__(self, backend: Backend, reader: BelongingsReader, item: KeyValue) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._reader, self._item, self._intent = reader, item, _decode_intent(item.value)

    async def finish(self) -> None:
        intent = self._intent
        if await self._db.get_key(self._keys.object(intent.target), self._db.newest_revision) is not None:
            await self._move_belongings(intent.run)
            if intent.children_from:
                experiments = intent.children_from | {intent.target}
                children = await read_children(self._backend, [intent.run], experiments, self._db.newest_revision)
                await map_concurrently(self._move_child, children, RUNS_IN_FLIGHT)

        async def delete_intent(txn: TransactionBuilder) -> None:
            await self._require_intent(txn)
            txn.delete(self._item.key)

        await self._db.transact(None, delete_intent, reading=True)

    async def _require_intent(self, txn: TransactionBuilder) -> None:
        if (item := await txn.get(self._item.key)) is None or item.mod_revision != self._item.mod_revision:
            raise _IntentOutdated

    async def _move_child(self, identity: int) -> None:
        backend, intent = self._backend, self._intent

        async def build(txn: TransactionBuilder) -> None:
            await self._require_intent(txn)
            item, former = await txn.get(self._keys.object(identity)), await experiments_of(backend, txn, identity)
            leaves = (intent.children_from - {intent.target}).intersection(each.id for each in former)
            if item is not None and leaves and isinstance(child := decode_object(item), Execution):
                for experiment in (intent.target, *leaves):
                    await self._write_edge(txn, identity, experiment, is_member=experiment == intent.target)
                await backend.writer.replace(txn, child, with_artifact_uri(child, former))
                warn_if_running(txn, child)

        await self._db.transact("move run", build, reading=True)
        await self._move_belongings(identity)

    async def _move_belongings(self, identity: int) -> None:
        revision = self._db.newest_revision
        (run,) = await self._backend.reader.read_stored([identity], revision)
        joined = [each.id for each in rank_homes(await read_experiments(self._backend, identity, revision))]
        if not isinstance(run, Execution) or not joined:
            return
        artifacts = await self._reader.artifacts_of(run, revision)
        taken = [each for each in artifacts if takes("move", classify_output(each.type, each.name))]
        await self._move_artifacts(taken, set(joined))
        await self._move_traces(run, joined)

    async def _move_artifacts(self, artifacts: Sequence[Artifact], joined: set[int]) -> None:
        ids = [each.id for each in artifacts]
        experiments = await read_experiments_of_all(self._backend, ids, self._db.newest_revision)
        changes: list[tuple[int, int]] = []
        for artifact in artifacts:
            current = {each.id for each in experiments[artifact.id]}
            # MLflow's client looks for ``runs:/RUN/NAME`` in the run's experiment, and a logged model is in the trash
            # with any of its own. So it gets exactly the run's. Other outputs keep those that a user has added.
            is_logged = artifact.type == LOGGED_MODEL_TYPE
            leaves = (current if is_logged else current & self._intent.left) - joined
            if leaves or is_logged:
                changes += [(artifact.id, experiment) for experiment in (*(joined - current), *leaves)]

        async def build(batch: list[tuple[int, int]], txn: TransactionBuilder) -> None:
            await txn.prefetch([self._item.key, *(self._keys.object(identity) for identity, _ in batch)])
            await self._require_intent(txn)
            for identity, experiment in batch:
                if await txn.get(self._keys.object(identity)) is not None:
                    await self._write_edge(txn, identity, experiment, is_member=experiment in joined)

        for batch in batched(changes, EDGES_PER_TRANSACTION):
            await self._db.transact("move run", partial(build, batch), reading=True)

    async def _write_edge(self, txn: TransactionBuilder, identity: int, experiment: int, *, is_member: bool) -> None:
        txn.touched[identity] = None
        if is_member:
            await self._backend.writer.link(txn, "member", identity, experiment)
        else:
            for key in self._keys.edge("member", identity, experiment):
                txn.delete(key)

    async def _move_traces(self, run: Execution, joined: Sequence[int]) -> None:
        table, linked = TraceTable(self._db), 0
        target = self._intent.target if self._intent.target in joined else joined[0]  # its parent may have moved it on

        async def build(trace_id: str, txn: TransactionBuilder) -> None:
            await self._require_intent(txn)
            if (item := await table.read_for_update(txn, trace_id)) is not None:
                await txn.require_object(self._keys, target)
                record = decode_record(item)
                table.write(
                    txn, item, replace(record, experiment=target, logged_to=record.logged_to or record.experiment)
                )

        async for page in self._reader.traces_of(run, outside=joined):
            own = {each.info.trace_id for each in page if run_of_trace(each.info.metadata) == run.mlflow_id}
            linked += sum(each.experiment in self._intent.left and each.info.trace_id not in own for each in page)
            await map_concurrently(
                lambda each: self._db.transact(None, partial(build, each), reading=True), sorted(own)
            )
        if linked:
            logger.warning(
                "%d traces are only linked to %r, so they stay in its former experiment, and are deleted with that",
                linked,
                run.label,
            )
