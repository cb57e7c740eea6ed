"""The one reader of references to objects.

Pins come first. Then text is tried as an alias; ``name@1.2.3``, ``name@latest`` or the name of an asset; an id, or the
console's ``#number``; ``Type:name`` or ``Type:id``; MLflow's hexadecimal id of a run.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from replica.client import KeyValue
from replica.text.asset_names import split_name
from synod.metadata.assets.versions import AssetStore
from synod.metadata.model import (
    EXPERIMENT,
    MODEL_TYPE,
    NAME_BYTES_MAX,
    PUBLISHED,
    SERIAL_BITS,
    AnyObject,
    Artifact,
    Execution,
    Ref,
    TypeDef,
    Version,
    asset_name_of,
    is_deleted,
)
from synod.metadata.model.arguments import NUMBER, id_of, needs_lookup
from synod.metadata.model.errors import InvalidValue, NotFound, StaleRevision
from synod.metadata.model.identifiers import is_external_run_id, padded_native_id
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import EdgeCode, type_number, validate_text
from synod.metadata.storage.pin_records import PointerName

LATEST: Final = "latest"

NAMESAKES_SHOWN: Final = 10
RUNS_SHOWN: Final = 5


def reject_bare_name(text: str, experiment: AnyObject | None) -> None:
    """Raise `NotFound` with the reference that works, if text that named nothing is this experiment's name.

    The bare name is not accepted, because a call that was meant for a run could then delete a whole experiment.
    """
    if experiment is not None and experiment.name == text:
        error = NotFound(f"{text!r} is the name of an experiment, which needs its type in front")
        error.advice = f"write {experiment.label!r}"
        raise error from None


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

    async def lookup(self, text: str | int, *, at: int | None = None) -> AnyObject:
        """Like `resolve` for any object; also accepts ``Type:name``, ``Type:id``, an id and ``#number``.

        A run is also found by MLflow's hexadecimal id. Raises `NotFound` if nothing matches.
        """
        text = validate_text("a name", str(text) if hasattr(text, "__index__") else text, 2 * NAME_BYTES_MAX)
        (alias,), revision = await self._db.pins.snapshot([self._keys.alias(text)], at)
        pins, name = self._db.pins, PointerName.parse(text)
        if await pins.policy(revision) is None:
            return await self._unpinned(text, alias, revision)
        if pin := await pins.pin(name, revision):
            return await pins.target(pin, revision)
        if pinned := await pins.numbered(name.model, name.word, revision):
            return pinned
        if (number := NUMBER.fullmatch(text)) and (pinned := await pins.version(int(number[1]), revision)):
            return pinned
        found = await self._unpinned(text, alias, revision)
        if not isinstance(found, Artifact):
            return found
        is_numbered = name.model and name.word.isdecimal() and found.type == MODEL_TYPE
        if is_numbered and text not in {found.name, found.label, asset_name_of(found)}:
            # A maintainer who promoted it would move the stage of another model.
            raise NotFound(f"{text!r} leads to {found.name}: run `synod md check`")
        return await pins.version(found.id, revision) or found

    async def _unpinned(self, text: str, alias: KeyValue | None, revision: int) -> AnyObject:
        if alias is not None:
            return await self._reader.get(int(alias.value), at=revision)
        name, suffix = split_name(text)
        found = (
            (await self._version(name, suffix, revision) if name else None)
            or await self._version(text, LATEST, revision)  # MLflow's clients may put @ in the name of a model
            or await self._printed(text, revision)
            or await self._by_run_id(text.strip().lower(), revision)
        )
        if found is None:
            raise NotFound(f"nothing is called {text!r} at revision {revision}{await self._hint(text, revision)}")
        return found

    async def require_unique(self, ref: Ref, found: int) -> None:
        """Raise `InvalidValue` if ``ref`` is a ``Type:name`` that other objects share with the one that was found.

        A read takes the newest of those. A call that deletes, ends or overwrites something must not choose.
        """
        if not isinstance(ref, str) or ":" not in ref:
            return
        revision = await self._db.revision()
        target = await self._reader.get(found, at=revision)
        if target.name is None or ref != target.label:
            return
        types = [each for each in await self._types.types_at(revision) if each.name == target.type]
        named = await self._reader.objects_at(await self._reader.ids_by_name(types, [target.name], revision), revision)
        namesakes = [each for each in named if each is not None and each.name == target.name]
        if len(namesakes) < 2:
            return
        namesakes.sort(key=lambda each: (each.create_time_ms, each.created), reverse=True)
        listed = [await self._describe(each, revision) for each in namesakes[:NAMESAKES_SHOWN]]
        if len(namesakes) > NAMESAKES_SHOWN:
            listed.append(f"and {len(namesakes) - NAMESAKES_SHOWN} more")
        error = InvalidValue(f"several objects are called {ref}; the newest is first: {', '.join(listed)}")
        error.advice = "give the id of the one that you mean"
        raise error

    async def _describe(self, namesake: AnyObject, revision: int) -> str:
        """Return an object's id, with what tells it from others of its name."""
        facts = [getattr(namesake, "state", namesake.kind), *["deleted"] * is_deleted(namesake)]
        facts += [f"in {each.name!r}" for each in await self._reader.contexts_of(namesake, at=revision)]
        return f"{namesake.id} ({', '.join(facts)})"

    async def run_named(self, name: str, revision: int, experiment: str | None = None) -> Execution | None:
        """Return the only run with a name. Deleted runs count only if there is no other. Raises `InvalidValue`."""
        if not 0 < len(name.encode(errors="replace")) <= NAME_BYTES_MAX:
            return None
        ids = await self._reader.ids_by_name(await self._types.types_at(revision, "execution"), [name], revision)
        if experiment is not None:
            context = await self._printed(f"{EXPERIMENT}:{experiment}", revision)
            contexts = await self._reader.neighbour_ids(list(ids), EdgeCode.CONTEXTS, revision)
            ids = {each for each in ids if context and context.name == experiment and context.id in contexts[each]}
        found = await self._reader.objects_at(ids, revision)
        runs = [each for each in found if isinstance(each, Execution) and each.name == name]
        runs = sorted([each for each in runs if not is_deleted(each)] or runs, key=lambda each: -each.created)
        if len(runs) > 1:
            numbers = ", ".join(f"'#{run.id % (1 << SERIAL_BITS)}'" for run in runs[:RUNS_SHOWN])
            raise InvalidValue(f"several runs are called {name!r}; name one by its number (newest first: {numbers})")
        return runs[0] if runs else None

    async def lookup_or_run(self, text: str, *, at: int | None = None, prefer_run: bool = False) -> AnyObject:
        """Like `lookup`, but text that means nothing else may be the name of a run.

        With ``prefer_run``, a run also comes before other objects: a model is often named like its run.
        """
        try:
            found = await self.lookup(text, at=at)
        except NotFound:
            revision = await self._db.at(at)
            if (run := await self.run_named(text, revision)) is None:
                reject_bare_name(text, await self._printed(f"{EXPERIMENT}:{text}", revision))
                raise
            return run
        if prefer_run and not isinstance(found, Execution):
            return await self.run_named(text, await self._db.at(at)) or found
        return found

    async def identify(self, ref: Ref, at: int | None = None, *, prefer_run: bool = False) -> int:
        """Return the id for any reference. An object or a full id needs no request. Raises `NotFound` for text."""
        if not needs_lookup(ref):
            return id_of(ref)
        text = str(ref).strip().lower()
        try:
            if text.isdecimal() and NUMBER.fullmatch(text):
                # Only a run is known by its number alone: for an artifact, the caller more likely means a version.
                revision = await self._db.at(at)
                run = await self._by_number(await self._types.types_at(revision, "execution"), text, revision)
                return id_of(run or int(text))
            # A run's id comes before a model that is named after it.
            run = await self._by_run_id(text, await self._db.at(at)) if is_external_run_id(text) else None
            return (run or await self.lookup_or_run(str(ref), at=at, prefer_run=prefer_run)).id
        except StaleRevision:  # histories reach further back than revisions, and numbers never change
            if at is None or not (NUMBER.fullmatch(text) or is_external_run_id(text)):
                raise
            return await self.identify(ref)

    async def target_of(self, name: str, ref: Ref, revision: int) -> int:
        """Like `identify`, for the target of an alias of ``name``. If that is an asset, a number names its version."""
        if not needs_lookup(ref):
            return id_of(ref)
        number = str(ref).strip()
        if pinned := await self._db.pins.numbered(name, number, revision):
            return pinned.id
        if Version.parse_stored(number) and (asset := await self._db.get_key(self._keys.asset_name(name), revision)):
            if (found := await self._assets.numbered(int(asset.value), number, revision)) is None:
                raise NotFound(f"there is no version {name}@{number}{await self._hint(f'{name}@{number}', revision)}")
            return found.id
        if not isinstance(ref, str):
            return id_of(ref)
        target = await self.lookup(ref, at=revision)
        is_serial = number.isdecimal() and int(number) == target.id % (1 << SERIAL_BITS)
        if name and is_serial and isinstance(target, Artifact) and target.version:  # more likely a misspelt name
            raise NotFound(f"no model or data set is called {name!r}; for {target.name}, write that or '#{number}'")
        return target.id

    async def _by_run_id(self, text: str, revision: int) -> AnyObject | None:
        ids = await self._reader.ids_at([self._keys.external(text)] if is_external_run_id(text) else [], revision)
        found = await self._reader.objects_at([identity] if (identity := padded_native_id(text)) else ids, revision)
        return next((each for each in found if isinstance(each, Execution)), None)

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
        if (match := NUMBER.fullmatch(text.strip())) is None:
            return None
        number = int(match[1])
        ids = [each.number << SERIAL_BITS | number for each in types if type_number(number) in {0, each.number}]
        return next(filter(None, await self._reader.objects_at(ids, revision)), None)

    async def _hint(self, text: str, revision: int) -> str:
        """Suggest the newest version if the part before ``@`` names an asset, and the native form of a model URI."""
        if text.startswith("models:/"):
            return "; only MLflow's client reads such a URI: write NAME@VERSION or NAME@ALIAS"
        name, suffix = split_name(text)
        with suppress(NotFound):
            if name and (
                last := await self._assets.latest_number(await self._assets.asset(name, at=revision), revision)
            ):
                command = (
                    "" if Version.parse_stored(suffix) else f"; to set the alias: synod md alias {text} {name}@{last}"
                )
                return f"; the newest version is {name}@{last}{command}"
        return ""
