"""Tells which values of an imported object have been written in Synod since its import.

The server that it came from has the *original*, and may have moved on. A value that was only imported is no newer than
the server's, so an export leaves that one alone. A value counts as written if it differs from the import's baseline,
or if its key has a later revision than the baseline. So an alias that was moved and rolled back is written.

A copy of the store has no baselines. There, a value counts as written if it has replaced another one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from replica.client import KeyValue
from synod.metadata.assets.promotion_log import decode_promotion
from synod.metadata.assets.stages import stage_of
from synod.metadata.backend import Backend
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG, to_run_info
from synod.metadata.mlflow.api.models.mapping import to_logged_info
from synod.metadata.mlflow.importer.baselines import Baseline, baseline_key
from synod.metadata.mlflow.importer.job import entity_key
from synod.metadata.model import MODEL_STAGE_TAG, Artifact, Execution
from synod.metadata.objects.past_reader import earlier_states
from synod.metadata.objects.tags import decode_tag, decode_tag_pair
from synod.metadata.storage.codec import decode_object


class ImportedFields(NamedTuple):
    """What an object still has from its import. The default is that of an object whose copy an export has made."""

    unwritten: frozenset[str] = frozenset()
    """Among ``name``, ``status``, ``stage``, ``tags.KEY`` and ``aliases.WORD``."""
    revision: int = 0
    """That of its baseline, or 0 without one."""
    files: frozenset[bytes] = frozenset()
    """See `Baseline.files`."""


class _Import(NamedTuple):
    baseline: Baseline | None
    revision: int

    def has_written(self, field: str, value: object, item: KeyValue) -> bool:
        """Return True if the import was the last to write a key, which holds a field."""
        if self.baseline is None:
            return item.mod_revision == item.create_revision
        return self.baseline.has(field, value) and item.mod_revision <= self.revision


class ImportReader:
    """Reads the baselines of imports at one revision."""

    def __init__(self, backend: Backend, revision: int) -> None:
        self._backend, self._db, self._keys, self._revision = backend, backend.db, backend.keys, revision

    async def database_of(self, table: str, identity: object) -> bytes | None:
        """Return `Baseline.database` for an entity of one of MLflow's tables, or None if it has no baseline."""
        baseline, _ = await self._read(table, identity)
        return baseline.database if baseline else None

    async def experiments(self, originals: Iterable[tuple[str, int]]) -> list[int | None]:
        """Return the id here of each of a server's experiments, given its id and creation time."""
        keys = [entity_key(self._keys, "experiment", *each) for each in originals]
        return [int(item.value) if item else None for item in await self._db.fetch_all(keys, self._revision)]

    async def of_experiment(self, identity: int, original: tuple[str, int]) -> ImportedFields:
        """Return the fields of an experiment, given the id and creation time of its original."""
        imported = await self._read("experiments", entity_key(self._keys, "experiment", *original).hex())
        return await self._with_tags(imported, identity, {})

    async def of_run(self, run: Execution) -> ImportedFields:
        """Return the fields of a run. Its status includes its end time."""

        def status(state: Execution) -> dict[str, object]:
            info = to_run_info(state)
            return {"status": info.status, "end_time": info.end_time or None}

        def name(state: Execution) -> dict[str, object]:
            return {"run_name": to_run_info(state).run_name}

        imported = await self._read("runs", run.mlflow_id)
        fields = {
            "status": await self._is_unchanged(imported, run.id, status),
            f"tags.{RUN_NAME_TAG}": await self._is_unchanged(imported, run.id, name),
        }
        return await self._with_tags(imported, run.id, fields)

    async def of_logged_model(self, model: Artifact) -> ImportedFields:
        """Return the fields of a logged model."""
        imported = await self._read("logged_models", to_logged_info(model, {}).model_id)
        status = await self._is_unchanged(imported, model.id, lambda each: {"status": to_logged_info(each, {}).status})
        return await self._with_tags(imported, model.id, {"status": status})

    async def of_model(self, context: int, name: str, words: Iterable[str]) -> ImportedFields:
        """Return the fields of a registered model, with these aliases."""
        imported, fields = await self._read("registered_model_aliases", context), {}
        for word in words:
            # Every request writes the stamp, also one that names the current target.
            keys = [self._keys.alias(f"{name}@{word}"), self._keys.alias_stamp(f"{name}@{word}")]
            alias, stamp = await self._db.fetch_all(keys, self._revision)
            if alias is not None:
                last = stamp if stamp and imported.baseline else alias
                fields[f"aliases.{word}"] = imported.has_written(f"aliases.{word}", int(alias.value), last)
        imported = await self._read("registered_models", context)
        fields["name"] = imported.baseline is not None and imported.baseline.has("name", name)
        return await self._with_tags(imported, context, fields)

    async def of_version(self, version: Artifact) -> ImportedFields:
        """Return the fields of a version."""
        imported = await self._read("model_versions", version.id)
        tag = decode_tag(await self._db.get_key(self._keys.tag(version.id, MODEL_STAGE_TAG), self._revision))
        is_kept = await self._is_unchanged(imported, version.id, lambda each: {"current_stage": stage_of(each, tag)})
        # A version that has entered a stage and left it again has no tag, so only the stage's history shows that.
        history = await self._db.read_prefix(self._keys.promotions_of(version.asset), self._revision)
        later = [decode_promotion(item.value) for item in history if item.mod_revision > imported.revision]
        moved = {change.version for record in later if record.action != "import" for change in record.changes}
        return await self._with_tags(imported, version.id, {"stage": is_kept and int(version.version) not in moved})

    async def _read(self, table: str, identity: object) -> _Import:
        item = await self._db.get_key(baseline_key(self._keys, table, identity), self._revision)
        if item is None:
            return _Import(None, 0)
        return _Import(msgspec.msgpack.decode(item.value, type=Baseline), item.mod_revision)

    async def _with_tags(self, imported: _Import, identity: int, fields: Mapping[str, bool]) -> ImportedFields:
        unwritten = {field for field, is_unwritten in fields.items() if is_unwritten}
        for item in await self._db.read_prefix(self._keys.tags_of(identity), self._revision):
            key, value = decode_tag_pair(item.value)
            if imported.has_written(f"tags.{key}", value, item):
                unwritten.add(f"tags.{key}")
        files = imported.baseline.files if imported.baseline else frozenset()
        return ImportedFields(frozenset(unwritten), imported.revision, files)

    async def _is_unchanged(self, imported: _Import, identity: int, read: Callable[[Any], dict[str, object]]) -> bool:
        """Return True if some fields of an object's record have had their imported values in every state since."""
        item = await self._db.get_key(self._keys.object(identity), self._revision)
        assert item is not None
        fields = read(decode_object(item))
        if imported.baseline and not all(imported.baseline.has(*each) for each in fields.items()):
            return False
        states = [each async for each in earlier_states(self._db, item, self._revision)]
        return all(read(decode_object(each)) == fields for each in states if each.mod_revision > imported.revision)
