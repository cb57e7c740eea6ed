"""The past states of objects, which layout 3 keeps under keys of their own so that they survive compaction.

The transaction that overwrites an object also records the state that it replaces, and the one that deletes an object
deletes its records. The recorded states of an object are always its most recent ones, without a gap. A purge
rewrites them without their content. Of a long history it keeps the first and the last ones, which all look alike then.
"""

from __future__ import annotations

from typing import Final

import msgspec

from replica.client import KeyValue, Put
from synod.metadata.storage.codec import without_content
from synod.metadata.storage.keys import Keys, trailing_id
from synod.metadata.storage.transaction import TransactionBuilder

DELETED_STATES_MAX: Final = 1000
"""Records in one range deletion. A longer history is deleted after its object, with its points."""

ERASED_STATES_MAX: Final = 32
"""Records that the transaction of a purge rewrites."""


async def record_past_states(keys: Keys, txn: TransactionBuilder) -> None:
    """Add the records for the objects that a transaction overwrites or deletes."""
    writes = [write for write in txn.writes_under(keys.objects) if trailing_id(write.key) not in txn.created]
    await txn.prefetch(write.key for write in writes)
    for write in writes:
        if (item := await txn.get(write.key)) is None:
            continue
        if isinstance(write, Put):
            identity = trailing_id(item.key)
            state = without_content(item.value) if identity in txn.erased else item.value
            txn.put(keys.past_state(identity, item.mod_revision), state)
        elif 1 < item.version <= DELETED_STATES_MAX:
            txn.delete_prefix(keys.past_states_of(trailing_id(item.key)))


async def erase_past_states(txn: TransactionBuilder, identity: int, records: list[bytes]) -> None:
    """Remove the content from an artifact's records, given their keys, and from the state that ``txn`` replaces.

    The transaction must have read the artifact, since only a change of that adds a record.
    """
    txn.erased.add(identity)
    if len(records) > ERASED_STATES_MAX:
        kept = [records[0], *records[1 - ERASED_STATES_MAX :]]
        txn.delete_range(records[1], kept[1])
        records = kept
    await txn.prefetch(records)
    for key in records:
        if (record := txn.cached(key)) is not None and (erased := without_content(record.value)) != record.value:
            txn.put(key, erased)


def as_past_item(current: KeyValue, record: KeyValue) -> KeyValue:
    """Return an object's item as it was in the recorded state."""
    return msgspec.structs.replace(current, value=record.value, mod_revision=trailing_id(record.key))
