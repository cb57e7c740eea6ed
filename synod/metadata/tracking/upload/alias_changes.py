"""Finds the changes of aliases that a late model must not undo: all that did not provably come before it."""

from __future__ import annotations

from synod.metadata.assets.aliases import decode_change, decode_stamp
from synod.metadata.assets.ordering import AliasChange, Stamp
from synod.metadata.assets.references import LATEST
from synod.metadata.backend import Backend
from synod.metadata.legacy.guesses import guess_alias_change
from synod.metadata.model import PUBLISHED, Artifact
from synod.metadata.runs.attempts.records import read_attempts
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.spooling.records import LoggedFile


async def read_later_changes(
    backend: Backend, txn: TransactionBuilder, header: Header, record: LoggedFile, own: AliasChange, *, seen: int
) -> tuple[dict[str, str], Artifact | None]:
    """Return the aliases that "was" or "may have been" changed after a model, and the latest version if it seems newer.

    ``NAME@latest`` stands for a deletion or a rename. What was committed up to the revision ``seen`` came before the
    model. So did what was committed before an earlier change: one move whose time is known vouches for all older ones.
    """
    keys, latest = backend.keys, f"{record.name}@{LATEST}"
    await txn.prefetch([keys.name_release(record.name), *map(keys.alias_stamp, [*record.aliases, latest])])
    owner = await txn.get(keys.asset_name(record.name))
    asset = int(owner.value) if owner else 0
    changes = await _read_changes(backend, txn, record, asset=asset, run=header.id)
    later, known = [], seen
    for alias, other, revision in changes:
        if revision > seen:
            order = await _compare(backend, header, own, other, txn.revision)
            if order > 0:
                known = max(known, other.requested_at)
            else:
                later.append((alias, "was" if order else "may have been", revision))
    changed = {alias: verb for alias, verb, revision in later if revision > known}
    newest = await backend.assets.newest(asset, {PUBLISHED}, txn.revision) if asset else None
    if newest is None or newest.created <= seen:
        return changed, None
    logged_ms = newest.position.time_ms if newest.position else newest.create_time_ms  # it only causes a report
    return changed, newest if logged_ms > own.stamp.time_ms else None


async def _read_changes(
    backend: Backend, txn: TransactionBuilder, record: LoggedFile, *, asset: int, run: int
) -> list[tuple[str, AliasChange, int]]:
    """Return the last change of each of a model's aliases, and of its name, with the revision of its commit."""
    keys, latest = backend.keys, f"{record.name}@{LATEST}"
    changes: list[tuple[str, AliasChange, int]] = []
    for alias in record.aliases:
        current, item = await txn.get(keys.alias(alias)), await txn.get(keys.alias_stamp(alias))
        if item and decode_stamp(item.value).target == (int(current.value) if current else None):
            changes.append((alias, decode_change(item), item.mod_revision))
        # A model without a time counts as logged when its run started, but follows the run's own earlier ones.
        elif record.time_ms or not (
            current and await txn.peek(keys.edge_at(run, EdgeCode.OUTPUTS, int(current.value)))
        ):
            time_ms, revision = await guess_alias_change(backend.db, backend.reader, txn, asset, alias)
            changes.append((alias, AliasChange(Stamp(time_ms), 0), revision))
    stamped, released = await txn.get(keys.alias_stamp(latest)), await txn.get(keys.name_release(record.name))
    if stamped:
        changes.append((latest, decode_change(stamped), stamped.mod_revision))
    if released and not (stamped and stamped.mod_revision >= released.mod_revision):  # an early release wrote no stamp
        changes.append((latest, AliasChange(Stamp(int(released.value)), released.mod_revision), released.mod_revision))
    return changes


async def _compare(backend: Backend, header: Header, own: AliasChange, other: AliasChange, revision: int) -> int:
    """Return a positive number if a model has provably come after a change, a negative one if before, and else 0."""
    if other.stamp.spool == own.stamp.spool:  # of two models of one log and one millisecond, the later arrives later
        return -1 if other.follows(own) else 1
    if own.requested_at and own.requested_at == other.requested_at:  # neither request has seen the other
        return 1
    order = own.follows(other) - other.follows(own)
    if order or not other.stamp.spool or header.attempt is None:
        return order
    keys = [each.key for each in await read_attempts(backend, header.id, revision)]
    others = [at for at, key in enumerate(keys) if key.startswith(other.stamp.spool)]
    return keys.index(header.attempt.owner) - others[0] if others and header.attempt.owner in keys else 0
