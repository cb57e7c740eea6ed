"""Aliases: movable names of artifacts. The alias ``NAME@WORD`` belongs to the asset ``NAME``.

Each name has one stamp, which every change writes, and which outlives the alias. That of ``NAME@latest`` records the
last deletion or rename of the asset, which counts as a change of all aliases under its name.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Sequence
from types import EllipsisType
from typing import Final

import msgspec

from replica.client import KeyValue
from replica.text.asset_names import split_name
from synod.metadata.assets.ordering import AliasChange, Stamp
from synod.metadata.assets.promotion_log import PromotionLog
from synod.metadata.assets.references import LATEST, Resolver
from synod.metadata.assets.versions import AssetStore, validate_asset_name
from synod.metadata.model import (
    ARCHIVED,
    DRAFT,
    MODEL_TYPE,
    NAME_BYTES_MAX,
    PURGED,
    Artifact,
    Ref,
    Version,
    asset_name_of,
    now_ms,
)
from synod.metadata.model.arguments import as_text, as_tuple, id_of, needs_lookup
from synod.metadata.model.clocks import ClockReading, read_clock
from synod.metadata.model.errors import AliasMoved, InvalidValue, NotFound, WrongState
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database, reclaiming
from synod.metadata.storage.keys import ALIAS, validate_text
from synod.metadata.storage.pin_records import AliasMove, PointerName
from synod.metadata.storage.transaction import TransactionBuilder

ALIASES_MAX: Final = 16
"""Maximum number of aliases in one call."""

PORTABLE_WORD: Final = re.compile(r"[\w-]+")
RESERVED_WORD: Final = re.compile(r"v?\d+|latest", re.IGNORECASE)
"""What MLflow accepts after ``@``, and what of that it reads as a version. The native API allows more."""

_logger: Final = logging.getLogger("synod.tracking")


class StoredStamp(msgspec.Struct, frozen=True, array_like=True):
    """The last change of an alias."""

    alias: str
    target: int | None
    """If the alias has another target, an earlier release has changed it since."""
    stamp: Stamp
    requested_at: int | None = None
    """As in `AliasChange`; None if the change did not wait, so that the revision of this record stands for it."""
    clock: ClockReading | None = None


decode_stamp: Final = msgspec.msgpack.Decoder(StoredStamp).decode


def decode_change(item: KeyValue) -> AliasChange:
    """Return the change that has written a stamp."""
    stored = decode_stamp(item.value)
    requested_at = item.mod_revision if stored.requested_at is None else stored.requested_at
    return AliasChange(stored.stamp, requested_at, stored.clock)


class AliasStore:
    """Reads and moves aliases."""

    def __init__(self, db: Database, assets: AssetStore, resolver: Resolver, log: PromotionLog) -> None:
        self._db, self._keys = db, db.keys
        self._assets, self._resolver, self._log = assets, resolver, log

    async def alias(self, alias: str, ref: Ref | str | None, *, if_current: Ref | EllipsisType | None = ...) -> None:
        """Atomically point an alias at an artifact, or remove it if ``ref`` is None.

        For the alias ``NAME@WORD`` of a model or another asset, a number such as 4 is that of one of its versions.
        Any other target is accepted too, with a warning.

        Args:
            if_current: compare-and-swap: the expected current target, or None if the alias must be unset.

        Raises:
            AliasMoved: the alias does not point at ``if_current``.
            WrongState: the artifact is purged or a draft.
            Protected: only a maintainer may move the alias.
        """
        name, inputs = split_name(validate_alias(alias)).asset, [self._keys.alias(alias)]
        inputs += [self._keys.asset_name(name)] if name else []
        if ref is not None and not needs_lookup(ref):
            inputs.append(self._keys.object(id_of(ref)))

        async def build(txn: TransactionBuilder) -> Artifact | None:
            await self._compare(txn, alias, if_current)
            target = None if ref is None else await self._read_target(txn, alias, ref)
            await self.write_alias(txn, alias, None if target is None else target.id)
            return target

        with reclaiming(when=ref is None):
            target = await self._db.transact("alias", build, prefetch=inputs)
        if name and target is not None and target.asset and asset_name_of(target) != name:
            _logger.warning("the alias %r now points at %r, which is not a version of %r", alias, target.name, name)

    async def _compare(self, txn: TransactionBuilder, alias: str, expected: Ref | EllipsisType | None) -> None:
        """Make a transaction conditional on an alias's target, if one is given. Raises `AliasMoved`."""
        if expected is not ...:
            item = await txn.get(self._keys.alias(alias))
            current = None if item is None else int(item.value)
            pin = await self._db.pins.pin(PointerName.parse(alias), txn.revision)
            await self.require_target(txn, alias, split_name(alias).asset, pin.target if pin else current, expected)

    async def set_alias(
        self, alias: str, version: Ref | None, if_current: Ref | EllipsisType | None = ...
    ) -> Artifact | None:
        """See `synod.set_alias`."""
        model, word = split_name(as_text("an alias", alias))
        if not model:
            raise InvalidValue(f"an alias must begin with its model's name, as in 'net@production'; {alias!r} does not")
        validate_alias(f"{model}@{validate_word(word)}")
        if version is None:
            await self._assets.asset(model)  # with a misspelled name, the alias would seem to be gone
            await self.alias(alias, None, if_current=if_current)
            return None

        async def build(txn: TransactionBuilder) -> Artifact:
            if Version.parse_stored(str(version)) and await txn.peek(self._keys.asset_name(model)) is None:
                raise NotFound(f"no model is called {model!r}")
            await self._compare(txn, alias, if_current)
            target = await self._read_target(txn, alias, version if isinstance(version, Artifact) else str(version))
            if asset_name_of(target) != model:
                raise InvalidValue(f"{target.label} is not a version of {model!r}")
            await self.write_alias(txn, alias, target.id)
            return target

        return await self._db.transact("alias", build, prefetch=[self._keys.alias(alias), self._keys.asset_name(model)])

    async def require_target(
        self, txn: TransactionBuilder, what: str, name: str, current: int | None, expected: Ref | None
    ) -> None:
        """Raise `AliasMoved` unless an alias or a stage of the asset ``name`` has the expected target."""
        identity = None if expected is None else await self._resolver.target_of(name, expected, txn.revision)
        if current != identity:
            names = {each: "nothing" if each is None else f"object {each}" for each in (current, identity)}
            for found in await self._assets.artifacts(filter(None, (current, identity)), txn.revision):
                names[found.id] = found.name if found.asset and found.name else found.label
            raise AliasMoved(f"{what!r} points at {names[current]}, not at {names[identity]}", current)

    async def _read_target(self, txn: TransactionBuilder, alias: str, ref: Ref) -> Artifact:
        """Read an artifact for update, and check that it may have the alias."""
        name, word = split_name(alias)
        # While the call waited for a copy, a reference such as ``net@latest`` may have come to name another version.
        identity = txn.arrival.version or await self._resolver.target_of(name, ref, txn.revision)
        target = await self._assets.read_artifact(txn, identity)
        if target.type == MODEL_TYPE and word.isdecimal() and "@" in alias:
            raise InvalidValue(f"{alias!r} names a version and cannot be an alias")
        if target.state in {PURGED, DRAFT}:
            raise WrongState(f"{target.label} is {target.state}")
        if target.state == ARCHIVED:
            txn.warnings.append(f"the alias {alias!r} now points at {target.label!r}, which is archived")
        return target

    async def write_alias(
        self,
        txn: TransactionBuilder,
        alias: str,
        target: int | None,
        *,
        asset: int = 0,
        is_rollback: bool = False,
        stamp: Stamp | None = None,
        requested_at: int | None = None,
        clock: ClockReading | None = None,
    ) -> None:
        """Move or remove an alias, and record that. ``asset`` spares a read if the caller knows the alias's asset."""
        item = await txn.get(self._keys.alias(alias))
        txn.registry_changes.append(AliasMove(alias, target, is_rollback, stamp is not None, requested_at))
        self.write_stamp(txn, alias, target, stamp, requested_at, clock=clock)
        if target == (None if item is None else int(item.value)):
            # The call is audited, but is no move. A rewrite of the alias's key would read as a gap in its history.
            txn.unchanged_aliases[alias] = target
            if target is None:
                txn.delete(self._keys.alias(alias))
            else:
                txn.put(self._keys.alias_at(target, alias), alias.encode())
                txn.touched[target] = None
            return
        if not asset and (name := split_name(alias).asset) and (owner := await txn.get(self._keys.asset_name(name))):
            asset = int(owner.value)
        self._log.record_alias(
            txn,
            asset,
            alias,
            await self._write(txn, alias, target),
            target,
            is_rollback=is_rollback,
            logged_ms=stamp.time_ms if stamp else 0,
        )

    def write_stamp(
        self,
        txn: TransactionBuilder,
        alias: str,
        target: int | None,
        stamp: Stamp | None = None,
        requested_at: int | None = None,
        *,
        clock: ClockReading | None = None,
    ) -> None:
        """Record when a change of an alias was requested; by default now."""
        if stamp is None:
            stamp, clock = Stamp(now_ms()), read_clock()
        txn.put(self._keys.alias_stamp(alias), encode(StoredStamp(alias, target, stamp, requested_at, clock)))

    async def write_rename(self, txn: TransactionBuilder, asset: int, alias: str, new_alias: str | None) -> None:
        """Rename an alias with its asset, or remove it with its asset, whose history goes too."""
        self.write_stamp(txn, alias, None)
        if (item := await self._write(txn, alias, None)) is not None and new_alias is not None:
            await self._write(txn, new_alias, int(item.value))
            self.write_stamp(txn, new_alias, int(item.value))
            self._log.record_alias(txn, asset, new_alias, item, int(item.value))

    async def _write(self, txn: TransactionBuilder, alias: str, target: int | None) -> KeyValue | None:
        """Write an alias with the back reference at its target, and return the item that it replaces."""
        key = self._keys.alias(alias)
        if (item := await txn.get(key)) is not None:
            txn.delete(self._keys.alias_at(int(item.value), alias))
            txn.touched[int(item.value)] = None
        if target is None:
            txn.delete(key)
        else:
            txn.put(key, b"%d" % target)
            txn.put(self._keys.alias_at(target, alias), alias.encode())
            txn.touched[target] = None
        txn.promoted[alias] = None
        return item

    async def aliases(self, ref: Ref | None = None, *, at: int | None = None) -> dict[str, int]:
        """Return all aliases, or those of one artifact, with the ids of their targets."""
        revision = await self._db.at(at)
        if ref is not None:
            return await self.pointing_at([id_of(ref)], revision)
        items = await self._db.read_prefix(self._keys.aliases, revision)
        pinned = {pin.target for pin in await self._db.pins.pins(revision) if pin.target}
        return await self.pointing_at(sorted({int(item.value) for item in items} | pinned), revision)

    async def pointing_at(self, targets: Sequence[int], revision: int) -> dict[str, int]:
        """Return the aliases of artifacts, with the ids of their targets."""
        pointing = await self._db.fetch_prefixes([self._keys.edges_of(target, ALIAS) for target in targets], revision)
        found = {item.value.decode(): target for target, items in zip(targets, pointing, strict=True) for item in items}
        return await self._db.pins.correct_aliases(found, targets, revision)

    async def words_at(self, name: str, targets: Sequence[int], revision: int) -> dict[str, int]:
        """Like `pointing_at`, for the aliases ``name@WORD``, sorted by their word."""
        aliases = [(split_name(alias), target) for alias, target in (await self.pointing_at(targets, revision)).items()]
        return dict(sorted((alias.suffix, target) for alias, target in aliases if alias.asset == name))

    async def aliases_of(self, asset: int, name: str, revision: int) -> dict[str, int]:
        """Like `words_at`, for all versions of an asset."""
        prefixes = self._keys.aliases_starting(f"{name}@")
        ids = {int(item.value) for items in await self._db.fetch_prefixes(prefixes, revision) for item in items}
        ids.update(pin.target for pin in await self._db.pins.pins(revision, name) if pin.target)
        targets = await self._assets.artifacts(sorted(ids), revision)
        return await self.words_at(name, [each.id for each in targets if each.asset == asset], revision)


def validate_alias(alias: str) -> str:
    """Return a name that an alias may have. Raises `InvalidValue`."""
    validate_text("an alias", alias, NAME_BYTES_MAX)
    name, suffix = split_name(alias)
    if name and (suffix == LATEST or Version.parse(suffix) is not None):
        raise InvalidValue(f"{alias!r} names a version and cannot be an alias")
    return alias


def validate_word(word: object) -> str:
    """Return the part of a model's alias after ``@``. Raises `InvalidValue`."""
    if not isinstance(word, str) or not word or "@" in word or word.isdecimal() or word == LATEST:
        raise InvalidValue(f"an alias of a model must be a word such as 'production', not {word!r}")
    return word


def model_aliases(name: str, aliases: str | Iterable[str]) -> list[str]:
    """Check a model's name, and return its aliases in full: ``name@alias``. Raises `InvalidValue`."""
    validate_asset_name("model", name)
    given: tuple[object, ...] = (aliases,) if isinstance(aliases, str) else as_tuple(aliases, "aliases")
    if len(given) > ALIASES_MAX:
        raise InvalidValue(f"one call sets at most {ALIASES_MAX} aliases, not {len(given)}")
    for each in given:
        validate_alias(f"{name}@{validate_word(each)}")
    return [f"{name}@{each}" for each in dict.fromkeys(given)]
