"""Aliases: movable names of artifacts. The alias ``NAME@WORD`` belongs to the asset ``NAME``."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from types import EllipsisType
from typing import Final

from replica.metadata.arguments import as_text, as_tuple, id_of
from replica.metadata.assets.references import LATEST, Resolver
from replica.metadata.assets.versions import AssetStore, validate_asset_name
from replica.metadata.errors import AliasMoved, InvalidValue, WrongState
from replica.metadata.model import DRAFT, MODEL_TYPE, NAME_BYTES_MAX, PURGED, Artifact, Ref, Version
from replica.metadata.storage.database import Database, reclaiming
from replica.metadata.storage.keys import ALIAS, validate_text
from replica.metadata.storage.transaction import TransactionBuilder

ALIASES_MAX: Final = 16
"""Maximum number of aliases in one call."""


class AliasStore:
    """Reads and moves aliases."""

    def __init__(self, db: Database, assets: AssetStore, resolver: Resolver) -> None:
        self._db, self._keys = db, db.keys
        self._assets, self._resolver = assets, resolver

    async def alias(self, alias: str, ref: Ref | None, *, if_current: Ref | EllipsisType | None = ...) -> None:
        """Atomically point an alias at an artifact, or remove it if ``ref`` is None.

        Args:
            if_current: compare-and-swap: the expected current target, or None if the alias must be unset.

        Raises:
            AliasMoved: the alias does not point at ``if_current``.
            WrongState: the artifact is purged or a draft.
        """
        validate_alias(alias)
        key, target = self._keys.alias(alias), None if ref is None else id_of(ref)

        async def build(txn: TransactionBuilder) -> None:
            item = await txn.get(key)
            current = None if item is None else int(item.value)
            if if_current is not ... and current != (expected := None if if_current is None else id_of(if_current)):
                raise AliasMoved(f"the alias {alias!r} points at {current}, not at {expected}", current)
            await self._move(txn, alias, target)

        with reclaiming(when=target is None):
            await self._db.transact(
                "alias", build, prefetch=[key] if target is None else [key, self._keys.object(target)]
            )

    async def set_alias(self, alias: str, version: int | str | Artifact) -> Artifact:
        """See `synod.set_alias`."""
        model, _, word = as_text("an alias", alias).rpartition("@")
        if not model:
            raise InvalidValue(f"an alias must begin with its model's name, as in 'net@production'; {alias!r} does not")
        validate_alias(f"{model}@{validate_word(word)}")

        async def build(txn: TransactionBuilder) -> Artifact:
            target = await self._resolver.version_of(model, version, txn.revision)
            if (target.name or "").rpartition("@")[0] != model:
                raise InvalidValue(f"{target.label} is not a version of {model!r}")
            await self._move(txn, alias, target.id)
            return target

        return await self._db.transact("alias", build, prefetch=[self._keys.alias(alias)])

    async def _move(self, txn: TransactionBuilder, alias: str, identity: int | None) -> None:
        """Like `write_alias`, but check that the artifact may have the alias."""
        if identity is not None:
            target = await self._assets.read_artifact(txn, identity)
            if target.type == MODEL_TYPE and alias.rpartition("@")[2].isdecimal() and "@" in alias:
                raise InvalidValue(f"{alias!r} names a version and cannot be an alias")
            if target.state in {PURGED, DRAFT}:
                raise WrongState(f"{target.label} is {target.state}")
        await self.write_alias(txn, alias, identity)

    async def write_alias(self, txn: TransactionBuilder, alias: str, target: int | None) -> None:
        """Move or remove an alias, together with the back reference at its target."""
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

    async def aliases(self, ref: Ref | None = None, *, at: int | None = None) -> dict[str, int]:
        """Return all aliases, or those of one artifact, with the ids of their targets."""
        revision = await self._db.at(at)
        if ref is not None:
            return await self.pointing_at([id_of(ref)], revision)
        items = await self._db.read_prefix(self._keys.aliases, revision)
        return await self.pointing_at(sorted({int(item.value) for item in items}), revision)

    async def pointing_at(self, targets: Sequence[int], revision: int) -> dict[str, int]:
        """Return the aliases of artifacts, with the ids of their targets."""
        pointing = await self._db.fetch_prefixes([self._keys.edges_of(target, ALIAS) for target in targets], revision)
        return {item.value.decode(): target for target, items in zip(targets, pointing, strict=True) for item in items}

    async def words_at(self, name: str, targets: Sequence[int], revision: int) -> dict[str, int]:
        """Like `pointing_at`, for the aliases ``name@WORD``, sorted by their word."""
        parts = (
            (alias.rpartition("@"), target) for alias, target in (await self.pointing_at(targets, revision)).items()
        )
        return dict(sorted((word, target) for (owner, _, word), target in parts if owner == name))

    async def aliases_of(self, asset: int, name: str, revision: int) -> dict[str, int]:
        """Like `words_at`, for all versions of an asset."""
        prefixes = self._keys.aliases_starting(f"{name}@")
        ids = {int(item.value) for items in await self._db.fetch_prefixes(prefixes, revision) for item in items}
        targets = await self._assets.artifacts(sorted(ids), revision)
        return await self.words_at(name, [each.id for each in targets if each.asset == asset], revision)


def validate_alias(alias: str) -> None:
    validate_text("an alias", alias, NAME_BYTES_MAX)
    name, _, suffix = alias.rpartition("@")
    if name and (suffix == LATEST or Version.parse(suffix) is not None):
        raise InvalidValue(f"{alias!r} names a version and cannot be an alias")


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
