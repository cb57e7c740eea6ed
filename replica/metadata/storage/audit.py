"""The audit trail from its end: the newest records first, without reading the rest."""

from __future__ import annotations

from collections.abc import AsyncIterator

import msgspec

from replica.metadata.arguments import as_int, id_of
from replica.metadata.model import AuditRecord, Ref
from replica.metadata.storage.database import Database

_records = msgspec.msgpack.Decoder(AuditRecord)


class AuditLog:
    """Reads audit records."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys

    async def audit(
        self, ref: Ref | None = None, *, since: int = 0, until: int | None = None, at: int | None = None
    ) -> AsyncIterator[AuditRecord]:
        """Who did what, in the order in which it took effect; of one object, or of all.

        Args:
            since, until: revisions; the first included, the last not.
        """
        identity = None if ref is None else id_of(ref)
        since, until = as_int(since, "since"), None if until is None else as_int(until, "until")
        revision = await self._db.at(at)
        # Records stand by the newest revision that their writer had heard of when it began, which is before theirs:
        # what is held here is what others did meanwhile.
        held: list[AuditRecord] = []
        begin = len(self._keys.audit)
        async for page in self._db.scan_prefix(self._keys.audit, revision):
            for item in page:
                hint = int(item.key[begin : begin + 16], 16)
                ready = sorted((each for each in held if each.revision <= hint), key=_revision)
                held = [each for each in held if each.revision > hint]
                for each in ready:
                    yield each
                record = msgspec.structs.replace(_records.decode(item.value), revision=item.create_revision)
                wanted = since <= record.revision and (until is None or record.revision < until)
                if wanted and (identity is None or identity in record.objects):
                    held.append(record)
        for each in sorted(held, key=_revision):
            yield each


async def latest_records(
    db: Database, limit: int, *, before: int | None = None, at: int | None = None
) -> tuple[list[AuditRecord], int | None]:
    """At most about ``limit`` records, the newest first, and the ``before`` that asks for those behind them (or None).

    Records stand under the newest revision that their writers had heard of, so a writer that was slow may stand
    further down than when it took effect; within an answer the order is exact.
    """
    revision = await db.at(at)
    first = db.keys.audit
    last = db.keys.audit_record(before, 0) if before is not None else first[:-1] + b"0"
    found: list[AuditRecord] = []
    heard = 0
    async for page in db.scan(first, last, revision, reverse=True, page=limit):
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
