"""Readers of the audit log, oldest first or newest first.

A record's key starts with a *hint*: the newest revision that its writer had seen before sending it, which precedes
the commit. Key order is therefore only roughly commit order.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from operator import attrgetter

import msgspec

from synod.metadata.model import AuditRecord, Ref
from synod.metadata.model.arguments import as_int, id_of
from synod.metadata.storage.database import Database

_records = msgspec.msgpack.Decoder(AuditRecord)
_REVISION = attrgetter("revision")


class AuditLog:
    """Reads audit records."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys

    async def audit(
        self, ref: Ref | None = None, *, since: int = 0, until: int | None = None, at: int | None = None
    ) -> AsyncIterator[AuditRecord]:
        """Yield the audit records of one object, or of all, in commit order.

        ``since`` (inclusive) and ``until`` (exclusive) are revisions.
        """
        identity = None if ref is None else id_of(ref)
        since, until = as_int(since, "since"), None if until is None else as_int(until, "until")
        revision = await self._db.at(at)
        # Buffer each record until the hints pass its revision; no later key can have committed before it.
        buffered: list[AuditRecord] = []
        begin = len(self._keys.audit)
        async for page in self._db.scan_prefix(self._keys.audit, revision):
            for item in page:
                hint = int(item.key[begin : begin + 16], 16)
                ready = sorted((each for each in buffered if each.revision <= hint), key=_REVISION)
                buffered = [each for each in buffered if each.revision > hint]
                for each in ready:
                    yield each
                record = msgspec.structs.replace(_records.decode(item.value), revision=item.create_revision)
                wanted = since <= record.revision and (until is None or record.revision < until)
                if wanted and (identity is None or identity in record.objects):
                    buffered.append(record)
        for each in sorted(buffered, key=_REVISION):
            yield each


async def latest_records(
    db: Database, limit: int, *, before: int | None = None, at: int | None = None
) -> tuple[list[AuditRecord], int | None]:
    """Return about ``limit`` records, newest first, and the ``before`` of the next page or None.

    The order is exact within a page, but the record of a slow writer may appear on a later page.
    """
    revision = await db.at(at)
    first = db.keys.audit
    last = db.keys.audit_record(before, 0) if before is not None else first[:-1] + b"0"
    found: list[AuditRecord] = []
    last_hint = 0
    async for page in db.scan(first, last, revision, reverse=True, page=limit):
        for item in page:
            hint = int(item.key[len(first) : len(first) + 16], 16)
            # Records with the same hint stay on one page, because the next page starts before that hint.
            if len(found) >= limit and hint != last_hint:
                return sorted(found, key=_REVISION, reverse=True), last_hint
            last_hint = hint
            found.append(msgspec.structs.replace(_records.decode(item.value), revision=item.create_revision))
    return sorted(found, key=_REVISION, reverse=True), None
