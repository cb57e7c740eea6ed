"""The audit trail from its end: the newest records first, without reading the rest."""

from __future__ import annotations

import msgspec

from replica.metadata.model import AuditRecord
from replica.metadata.storage.database import Core

_records = msgspec.msgpack.Decoder(AuditRecord)


async def latest_records(
    metadata: Core, limit: int, *, before: int | None = None, at: int | None = None
) -> tuple[list[AuditRecord], int | None]:
    """At most about ``limit`` records, the newest first, and the ``before`` that asks for those behind them (or None).

    Records stand under the newest revision that their writers had heard of, so a writer that was slow may stand
    further down than when it took effect; within an answer the order is exact.
    """
    revision = await metadata.at(at)
    first = metadata.keys.audit
    last = metadata.keys.record(before, 0) if before is not None else first[:-1] + b"0"
    found: list[AuditRecord] = []
    heard = 0
    async for page in metadata.scan(first, last, revision, reverse=True, page=limit):
        for item in page:
            here = int(item.key[len(first) : len(first) + 16], 16)
            # Records of one place stay together, for the next answer begins before it.
            if len(found) >= limit and here != heard:
                return sorted(found, key=_revision, reverse=True), heard
            heard = here
            found.append(msgspec.structs.replace(_records.decode(item.value), revision=item.create_revision))
    return sorted(found, key=_revision, reverse=True), None


def _revision(record: AuditRecord) -> int:
    return record.revision
