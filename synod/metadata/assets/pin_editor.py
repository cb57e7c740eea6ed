"""The changes of pins in one transaction.

A version that loses its last pin is *released*. It keeps its record and its copy until garbage collection, because a
client may have resolved the alias just before, and a rollback needs the same bytes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from replica.client import KeyValue
from synod.metadata.assets.version_copier import VersionCopier
from synod.metadata.model import ARCHIVED, PUBLISHED, Artifact, Promotion, Version, asset_name_of, now_ms
from synod.metadata.model.errors import InvalidValue, WrongState, missing_object
from synod.metadata.objects.claimant import Claimant
from synod.metadata.storage.codec import decode_object, encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.pin_records import (
    CopyRecord,
    PinnedVersion,
    PinRecord,
    PinTarget,
    ProtectionPolicy,
    encode_policy,
)
from synod.metadata.storage.transaction import TransactionBuilder

ROLLBACKS_MAX: Final = 32
"""The earlier targets that a pin remembers."""


class PinEditor:
    """Adds changes to a maintainer's transaction that has read ``policy`` for update."""

    def __init__(
        self, db: Database, copier: VersionCopier, claimant: Claimant, txn: TransactionBuilder, policy: ProtectionPolicy
    ) -> None:
        self._db, self._keys, self._copier, self._txn, self._policy = db, db.pins.keys, copier, txn, policy
        self._claimant = claimant
        self._records: dict[int, PinnedVersion | None] = {}

    async def record(self, identity: int) -> PinnedVersion | None:
        """Return a version's record, with this transaction's changes."""
        if identity not in self._records:
            self._records[identity] = (await self._db.pins.records([identity], self._txn.revision)).get(identity)
        return self._records[identity]

    async def move(
        self,
        pin: PinRecord,
        members: Sequence[PinTarget],
        requested_at: int | None,
        *,
        is_chosen: bool = True,
        is_rollback: bool = False,
    ) -> None:
        """Give a pin other members. Unless the caller has chosen the new target, it must have its recorded digest.

        ``requested_at`` is the revision at which the move was requested, or None for that of the commit.
        """
        if requested_at is not None:
            requested_at = max(requested_at, pin.requested_at or 0)
        moved = replace(pin, members=tuple(members), requested_at=requested_at)
        if moved.target != pin.target:
            if members:
                target = await self._hold(pin, members[-1].id)
                expected = pin.earlier[-1:] if is_rollback else members[-1:]
                if (is_rollback or not is_chosen) and target not in expected:
                    raise _unverified(pin, target)
                moved = replace(moved, members=(*members[:-1], target))
            await self._release(pin)
            earlier = pin.earlier[:-1] if is_rollback else (*pin.earlier, *pin.members[-1:])[-ROLLBACKS_MAX:]
            moved = replace(moved, earlier=earlier, move=self._describe(pin, moved))
        self._write(self._keys.pin(pin.name), encode(moved))

    async def remove(self, pin: PinRecord) -> None:
        """Delete a pin, and release its version."""
        await self._release(pin)
        self._write(self._keys.pin(pin.name), None)

    async def drop(self, identity: int) -> None:
        """Delete the record of a released version. Garbage collection removes its copy."""
        record = await self.record(identity)
        if record is None or record.holders:
            return
        self._records[identity] = None
        self._write(self._keys.version(identity), None)
        self._write(self._keys.number_of(record.artifact), None)
        if record.copy:
            self._write(self._keys.copy(record.copy), encode(CopyRecord("dropped", record.released_ms)))

    def rewrite(self, identity: int, record: PinnedVersion) -> None:
        """Write a version's record."""
        self._records[identity] = record
        self._write(self._keys.version(identity), encode(record))

    async def _hold(self, pin: PinRecord, identity: int) -> PinTarget:
        record, live = await self.record(identity), await self._read_version(identity)
        version = live if record is None else record.artifact
        if not _is_version_of(version, pin.name.model) or live.state not in {PUBLISHED, ARCHIVED}:
            raise InvalidValue(f"{pin.name.label} is protected, so it must name a version of {pin.name.model!r}")
        if record is None:
            if await self._db.pins.numbered(asset_name_of(version), version.version, self._txn.revision):
                raise WrongState(f"another version was pinned as {version.name}: register this one again")
            record = await self._copier.write_copy(self._txn, version)
            self._write(self._keys.number_of(version), b"%d" % identity)
        elif record.copy:  # it may be inherited
            await self._claimant.require_claim(f"pin {version.name}")
        record = record.with_fields(state=live.state)
        self.rewrite(identity, replace(record, holders=(*record.holders, pin.name), released_ms=0))
        return PinTarget(identity, version.version, record.digest)

    async def _release(self, pin: PinRecord) -> None:
        if pin.target is not None and (record := await self.record(pin.target)):
            holders = tuple(name for name in record.holders if name != pin.name)
            self.rewrite(pin.target, replace(record, holders=holders, released_ms=0 if holders else now_ms()))

    async def _read_version(self, identity: int) -> Artifact:
        """Read a version as this transaction leaves it."""
        key = self._db.keys.object(identity)
        written = [KeyValue(key, put.value, 0, 0, 0, 0) for put in self._txn.puts if put.key == key]
        item = written[0] if written else await self._txn.get(key)
        version = None if item is None else decode_object(item)
        if not isinstance(version, Artifact) or version.id != identity:
            raise missing_object(identity)
        return version

    def _describe(self, before: PinRecord, after: PinRecord) -> Promotion:
        name, db = before.name, self._db
        return Promotion(
            name=name.model if name.is_stage else name.label,
            stage=name.word if name.is_stage else None,
            before=before.target,
            after=after.target,
            before_name=before.target_name,
            after_name=after.target_name,
            time_ms=now_ms(),
            actor=db.actor,
            user=db.user or "",
            token=db.token,
            action=self._txn.action,
        )

    def _write(self, key: bytes, value: bytes | None) -> None:
        self._txn.put(self._keys.policy, encode_policy(self._policy))
        if value is None:
            self._txn.delete(key)
        else:
            self._txn.put(key, value)


def _is_version_of(version: Artifact, model: str) -> bool:
    """Return True if a lookup by model and number would find the version's pin. A writer has chosen these fields."""
    number = Version.parse_stored(version.version)
    if number is None or version.version not in {str(number), number.text("model")}:
        return False
    return asset_name_of(version) == model and version.name == f"{model}@{version.version}"


def _unverified(pin: PinRecord, target: PinTarget) -> WrongState:
    error = WrongState(
        f"{pin.name.label} would fall back to version {target.version}, but no pin vouches for its current files"
    )
    error.advice = "check that version, and promote it by its number; in a stage, first move it out"
    return error
