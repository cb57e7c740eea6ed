"""The one reader of references to objects.

Text is tried in this order: an alias; ``name@1.2.3``, ``name@latest`` or the name of an asset; an id, or the
console's ``#number``; ``Type:name`` or ``Type:id``.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from replica.metadata.assets.versions import AssetStore
from replica.metadata.errors import NotFound
from replica.metadata.model import NAME_BYTES_MAX, PUBLISHED, SERIAL_BITS, AnyObject, Artifact, TypeDef, Version
from replica.metadata.objects.reader import ObjectReader
from replica.metadata.objects.types import TypeCatalog
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import type_number, validate_text

LATEST: Final = "latest"

_NUMBER: Final = re.compile(r"#?([0-9]{1,18})")


class Resolver:
    """Finds the objects that references name."""

    def __init__(self, db: Database, types: TypeCatalog, reader: ObjectReader, assets: AssetStore) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._reader = reader
        self._assets = assets

    async def resolve(self, text: str, *, at: int | None = None) -> Artifact:
        """Return the artifact for an alias, ``name@latest``, ``name@1.2.3``, ``name``, or a `lookup` reference.

        ``name`` alone means the latest, which is the newest version in state ``PUBLISHED``. Archived and purged
        versions are resolved only by number. Raises `NotFound` if nothing matches or no version is published.
        """
        found = await self.lookup(text, at=at)
        if not isinstance(found, Artifact):
            raise NotFound(f"{text!r} names the {found.kind} {found.id}, not an artifact: lookup() returns any object")
        return found

    async def lookup(self, text: str, *, at: int | None = None) -> AnyObject:
        """Like `resolve` for any object; also accepts ``Type:name``, ``Type:id``, an id and ``#number``.

        Raises `NotFound` if nothing matches.
        """
        validate_text("a name", text, 2 * NAME_BYTES_MAX)
        (alias,), revision = await self._db.snapshot([self._keys.alias(text)], at)
        if alias is not None:
            return await self._reader.get(int(alias.value), at=revision)
        name, _, suffix = text.rpartition("@")
        found = (
            (await self._version(name, suffix, revision) if name else None)
            or await self._version(text, LATEST, revision)  # MLflow's clients may put @ in the name of a model
            or await self._printed(text, revision)
        )
        if found is None:
            raise NotFound(f"nothing is called {text!r} at revision {revision}{await self._hint(text, revision)}")
        return found

    async def version_of(self, name: str, version: int | str | Artifact, revision: int) -> Artifact:
        """Like `resolve`, but a number is that of a version of the asset ``name``."""
        if isinstance(version, Artifact):
            return version
        numbered = not isinstance(version, str) or version.isdecimal()
        return await self.resolve(f"{name}@{version}" if numbered else str(version), at=revision)

    async def _version(self, name: str, suffix: str, revision: int) -> Artifact | None:
        if (asset := await self._db.get_key(self._keys.asset_name(name), revision)) is None:
            return None
        if suffix != LATEST:
            return await self._assets.numbered(int(asset.value), suffix, revision)
        if (latest := await self._assets.newest(int(asset.value), {PUBLISHED}, revision)) is None:
            raise NotFound(f"{name!r} has no published version at revision {revision}")
        return latest

    async def _printed(self, text: str, revision: int) -> AnyObject | None:
        """Return the object with a number or a label."""
        types = sorted(await self._types.types_at(revision), key=lambda each: each.number)
        if found := await self._by_number(types, text, revision):
            return found
        # Both a type's name and an object's may contain a colon, so the text is matched against the known types.
        for typedef in types:
            if text.startswith((f"{typedef.name}:", f"{typedef.name} #")):
                rest = text[len(typedef.name) + 1 :]
                is_id = rest.isdecimal() and len(rest) > len(str(1 << SERIAL_BITS)) - 1
                if is_id and (found := await self._by_number([typedef], rest, revision)):
                    return found
                with suppress(NotFound):
                    return await self._reader.by_name(typedef.name, rest, kind=typedef.kind, at=revision)
                if found := await self._by_number([typedef], rest, revision):
                    return found
        return None

    async def _by_number(self, types: list[TypeDef], text: str, revision: int) -> AnyObject | None:
        """Return the object with an id, or with a serial number, which is unique across all types."""
        if (match := _NUMBER.fullmatch(text)) is None:
            return None
        number = int(match[1])
        ids = [each.number << SERIAL_BITS | number for each in types if type_number(number) in {0, each.number}]
        return next(filter(None, await self._reader.objects_at(ids, revision)), None)

    async def _hint(self, text: str, revision: int) -> str:
        """Suggest the newest version if the part before ``@`` names an asset."""
        name, _, suffix = text.rpartition("@")
        with suppress(NotFound):
            if name and (last := (await self._assets.asset(name, at=revision)).last):
                command = (
                    "" if Version.parse_stored(suffix) else f"; to set the alias: synod md alias {text} {name}@{last}"
                )
                return f"; the newest version is {name}@{last}{command}"
        return ""
