"""Decides a parsed etcd transaction, and has its response built.

The state machine chooses the branches of a writing transaction, so that takes one consensus round however many others
write its keys. A read-only one stays outside the log. `replica.gateways.etcd.optimistic` has the remaining cases.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any, Final

from google.protobuf.message import Message

from replica.client.errors import (
    Compacted,
    ConditionFailed,
    InvalidArgument,
    LeaseUnknown,
    QuotaExceeded,
    StorageFull,
    SynodError,
    TooLarge,
    Unsupported,
)
from replica.gateways.errors import Interrupted
from replica.gateways.store import REQUEST_TIMEOUT_S, Store
from replica.kv import operations as kv
from replica.kv.branches import BranchChooser, Outcomes, blocks_taken
from replica.kv.features import BASE_LEVEL, LEVEL_8, unmet_requirement
from replica.kv.history import History
from replica.kv.steps import Steps
from replica.node.clients.access import Grant
from replica.rpc import RpcError, Status

from . import errors, optimistic
from .comparison_budget import ComparisonBudget
from .headers import Headers
from .long_bounds import shorten_bounds
from .positions import Committed, InterruptedAt, invalid_position
from .ranges import to_etcd_revision
from .responses import Body, EncodedResponse, MemoryTracker, ResponseTooLarge, build
from .transaction_responses import TransactionResponse
from .transactions import ParsedTransaction

ATTEMPTS_MIN: Final = 3
"""Optimistic attempts end after `REQUEST_TIMEOUT_S`, but not before this many: one may take that long by itself."""


class TransactionRunner:
    """Its coroutines raise `RpcError` or `SynodError`."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._headers = headers
        self._comparisons = ComparisonBudget(store)

    async def decide(self, parsed: ParsedTransaction, grant: Grant | None) -> kv.NestedTransacted:
        """Choose the branches, and commit their writes."""
        if not parsed.may_write:
            await self._store.authorize_read(grant, parsed.permissions(), serializable=parsed.is_serializable)
            self._store.count_read()
            history = self._store.history
            revision = history.revision
            outcomes = await self._choose(parsed, revision)
            optimistic.check_reads(history, parsed.native, outcomes)
            return kv.NestedTransacted(revision, outcomes)
        if self._store.engine.features.level >= LEVEL_8 and (done := await self._commit_nested(parsed, grant)):
            return done
        return await self._commit_flat(parsed, grant) or await self._commit_optimistically(parsed, grant)

    async def _commit(self, parsed: ParsedTransaction, operation: kv.AnyOperation, grant: Grant | None) -> Any:
        """Submit a write, which the state machine authorizes. Reads that it does not compare are authorized first."""
        if grant is not None:
            compared = {each.interval for fork in parsed.native.forks for each in fork.conditions}
            if all(interval.bounds() in compared for interval in parsed.read_intervals):
                await self._store.authorizer.precheck(grant, parsed.empty_deletions)
            else:
                await self._store.authorize_read(grant, parsed.permissions())
        return await self._store.write(operation, grant)

    async def _commit_nested(self, parsed: ParsedTransaction, grant: Grant | None) -> kv.NestedTransacted | None:
        """Return None if it was refused for a reason that may not apply to its chosen branches alone."""
        try:
            async with self._comparisons.admit(parsed):
                done: kv.NestedTransacted = await self._commit(parsed, parsed.native, grant)
        except ConditionFailed:
            raise errors.KEY_NOT_FOUND.error() from None
        except QuotaExceeded:
            raise
        except (TooLarge, StorageFull, Unsupported):
            return None
        except InvalidArgument as error:
            if error.reason_code == kv.ReasonCode.RANGE_TOO_WIDE:
                return None
            raise
        return done

    async def _commit_flat(self, parsed: ParsedTransaction, grant: Grant | None) -> kv.NestedTransacted | None:
        """Return None unless the transaction has a flat form that this caller and this cluster may use."""
        flat = optimistic.to_flat(parsed.native)
        if flat is None or unmet_requirement([flat], self._store.engine.features.level):
            return None
        if grant is not None and any(block.read_revisions for block in parsed.native.blocks):
            return None  # the caller may have no right to the placeholder key
        done = await self._commit(parsed, flat, grant)
        return summarize(done, (done.succeeded,))

    async def _commit_optimistically(self, parsed: ParsedTransaction, grant: Grant | None) -> kv.NestedTransacted:
        clock = asyncio.get_running_loop().time
        deadline, attempts = clock() + REQUEST_TIMEOUT_S, 0
        while attempts < ATTEMPTS_MIN or clock() < deadline:
            attempts += 1
            await self._store.authorize_read(grant, parsed.permissions())
            if (done := await self._attempt(parsed, grant)) is not None:
                return done
        remedy = f"compare at most {kv.COMPARED_KEYS_MAX} keys"
        if self._store.engine.features.level < LEVEL_8:
            remedy = "finish the upgrade of all replicas"
        problem = f"other clients wrote the compared keys during each of {attempts} attempts"
        raise RpcError(Status.ABORTED, f"synod: {problem}; nothing was changed: try again, or {remedy}")

    async def _attempt(self, parsed: ParsedTransaction, grant: Grant | None) -> kv.NestedTransacted | None:
        """Return None if a guard has failed, or the revision of the comparisons was compacted."""
        history = self._store.history
        revision = history.revision
        outcomes = await self._choose(parsed, revision)
        taken = (write for block in blocks_taken(parsed.native, outcomes) for write in block.writes)
        unknown = await self.unknown_leases(each.lease or 0 for each in taken if isinstance(each, kv.Put | kv.Update))
        if revision < history.compacted:
            return None
        writes = optimistic.plan_writes(history, parsed.native, outcomes, revision, unknown)
        try:
            if self._store.engine.features.level == BASE_LEVEL:
                writes = await shorten_bounds(self._store, writes, revision)
            if not writes.operations:
                return kv.NestedTransacted(revision, outcomes)
            done = await self._store.write(kv.Transaction(writes.guards, writes.operations), grant)
        except Compacted:
            return None
        return summarize(done, outcomes) if done.succeeded else None

    async def _choose(self, parsed: ParsedTransaction, revision: int) -> Outcomes:
        history = self._store.history
        with history.pinned(revision):
            steps = BranchChooser(history, revision).choose(parsed.native)
            return await self._store.run(history, steps, parsed.describe)

    async def unknown_leases(self, leases: Iterable[int]) -> set[int]:
        """Return the leases that do not exist. Leases have no revisions, so this asks the leader."""
        unknown = set()
        for lease in set(leases) - {0}:
            try:
                await self._store.read(kv.DescribeLease(lease))
            except LeaseUnknown:
                unknown.add(lease)
        return unknown

    async def respond(
        self, parsed: ParsedTransaction, done: kv.NestedTransacted, kind: type[Message]
    ) -> EncodedResponse:
        """Build the `TxnResponse`, or the response of another ``kind`` to the transaction's only operation."""
        header = self._headers.at(done.revision)
        read_revisions = [each for block in blocks_taken(parsed.native, done.outcomes) for each in block.read_revisions]

        def steps(history: History, memory: MemoryTracker) -> Steps[Body]:
            return TransactionResponse(history, memory, parsed, done).encode(header, kind)

        try:
            if parsed.needs_history(done.outcomes):
                await self._store.wait_applied(done.revision)
            oldest = min([done.revision - done.changed, *read_revisions])
            return await build(self._store, kind, oldest, steps, parsed.describe)
        except Interrupted as error:
            raise InterruptedAt(error.reason, Committed(done.revision, done.outcomes, done.changed)) from None
        except ResponseTooLarge as error:
            if not done.changed:
                raise
            raise RpcError(
                Status.UNKNOWN,
                f"synod: the request took effect at revision {to_etcd_revision(done.revision)}, but its response would "
                f"be larger than {error.limit}; read what it wrote or deleted in pages",
            ) from None
        except (SynodError, RpcError):
            if not done.changed:
                raise
            # The write has taken effect, so the client must not receive an error that implies otherwise.
            raise errors.TIMED_OUT.error() from None

    async def resume(
        self, parsed: ParsedTransaction, position: Committed, grant: Grant | None, kind: type[Message]
    ) -> EncodedResponse:
        """Like `respond`, for a transaction that was committed through another member."""
        shown = [each for each in parsed.permissions() if not isinstance(each, kv.Put)]
        await self._store.authorize_read(grant, shown)
        if position.revision > self._store.history.revision or len(position.outcomes) != len(parsed.native.forks):
            raise invalid_position()
        return await self.respond(
            parsed, kv.NestedTransacted(position.revision, position.outcomes, position.changed), kind
        )


def summarize(done: kv.Transacted, outcomes: Outcomes) -> kv.NestedTransacted:
    """Convert the result of a flat transaction."""
    deleted = sum(result.count for result in done.results if isinstance(result, kv.Deleted))
    changed = deleted > 0 or any(isinstance(result, kv.Written) for result in done.results)
    return kv.NestedTransacted(done.revision, outcomes, changed, deleted)
