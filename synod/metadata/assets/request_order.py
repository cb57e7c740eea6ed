"""Keeps a request that has waited for a copy from overwriting one that arrived after it.

For example, a promotion of version 3 arrives at revision 10, and waits while its files are copied. A promotion of
version 2 commits at revision 12. When the first is ready, it finds 12 in the alias's stamp and fails. Without that,
the alias would end at version 3, although version 2 was asked for last.

Requests are ordered by revisions, so no clock decides. One that waits has the revision of its `Arrival`, and any other
that of its commit. Each change records that revision in a *stamp* of what the caller has named: the alias, or the
version and its new stage. A call that changes nothing does so too, since promoting the current version again is how a
user withdraws a promotion. A pin records the revision as well, out of the reach of writers. One from release
0.6.0 has that of its own commit.

A request that has waited fails if it finds a later revision, unless it would change nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

from synod.metadata.assets.aliases import AliasStore, decode_change
from synod.metadata.assets.ordering import Stamp
from synod.metadata.model import ACTIVE_STAGES, asset_name_of
from synod.metadata.model.clocks import read_clock
from synod.metadata.model.errors import Superseded
from synod.metadata.storage.database import Database
from synod.metadata.storage.pin_records import AliasMove, PointerName, StageAssignment
from synod.metadata.storage.transaction import TransactionBuilder


class RequestOrder:
    """Checks and writes the stamps of a store that has a `ProtectionPolicy`. Methods raise `Superseded`.

    Invariant: the revision in a stamp never falls, and is that of the latest request that has committed for its alias
    or stage. A request that has not waited (``arrival.revision`` is 0) is the latest by definition, so it reads no
    stamp. One that has waited reads the stamp in its transaction, so a concurrent request makes it check again.
    """

    def __init__(self, db: Database, aliases: AliasStore) -> None:
        self._db, self._aliases = db, aliases

    async def order_alias(self, txn: TransactionBuilder, move: AliasMove) -> None:
        """Order a move, whose stamp the transaction has written as if it had not waited."""
        arrival = txn.arrival
        if not arrival.revision or move.is_logged:  # a run leaves a later move alone, and still registers its model
            return
        item = await txn.get(self._db.keys.alias_stamp(move.alias))
        last = None if item is None else decode_change(item)
        pin = await self._db.pins.pin(PointerName.parse(move.alias), txn.revision)
        latest = max(last.requested_at if last else 0, pin.requested_at or 0 if pin else 0)
        if latest < arrival.revision:
            stamp, clock = Stamp(arrival.time_ms), read_clock().at(arrival.time_ms)
            self._aliases.write_stamp(txn, move.alias, move.target, stamp, arrival.revision, clock=clock)
            return
        is_move = pin.target != move.target if pin else move.alias in txn.promoted
        if is_move:
            raise _superseded(move.alias)
        self._aliases.write_stamp(
            txn, move.alias, move.target, last.stamp if last else None, latest, clock=last.clock if last else None
        )

    async def order_stages(self, txn: TransactionBuilder, assignments: Sequence[StageAssignment]) -> None:
        """Order a transaction's assignments of stages. The last is the one that the caller has named."""
        keys, named = self._db.keys, assignments[-1]
        version, is_move = named.version, any(each.is_move for each in assignments)
        is_overtaken = await self._write_stamp(txn, keys.stage_stamp(version.id))
        if is_overtaken and is_move:
            raise _superseded(f"the stage of {version.name}")
        for stage in ACTIVE_STAGES:
            name = PointerName.parse(asset_name_of(version), stage)
            if stage != named.stage and name.label not in txn.promoted:
                continue
            is_overtaken = await self._write_stamp(txn, keys.stage_stamp(version.asset, stage))
            if txn.arrival.revision and (pin := await self._db.pins.pin(name, txn.revision)):
                is_overtaken |= (pin.requested_at or 0) >= txn.arrival.revision
            # A version that leaves a stage overwrites no move of another version.
            if is_overtaken and is_move and stage == named.stage:
                raise _superseded(name.label)

    async def _write_stamp(self, txn: TransactionBuilder, key: bytes) -> bool:
        """Record the request in a stamp of a stage, which is empty if its own revision counts. Returns True, and
        leaves the stamp, if it has a later request.
        """
        arrival = txn.arrival.revision
        if not arrival:
            txn.put(key)
            return False
        if (item := await txn.get(key)) and int(item.value or item.mod_revision) >= arrival:
            return True
        txn.put(key, b"%d" % arrival)
        return False


def _superseded(what: str) -> Superseded:
    return Superseded(f"a later request has set {what} while this one waited for a version's files to be copied")
