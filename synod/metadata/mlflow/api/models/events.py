"""Derives MLflow's webhook events from the transactions that changed the registry.

Writers need not know of webhooks, so every API and release fires them. An audit record names the objects of its
transaction, and their keys at that revision show what it did. If the revision has been compacted, the newest one is
read instead. It still shows which revision created each model and version and last set each tag, and it has the
histories of aliases. What it cannot show is returned as a `Gap`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from replica.client import KeyValue
from replica.client.errors import Compacted
from replica.text.asset_names import split_name
from synod.metadata.assets.models import is_prompt, is_registered
from synod.metadata.backend import Backend
from synod.metadata.mlflow.api.models.mapping import is_reserved_tag
from synod.metadata.mlflow.api.models.reader import RegistryReader
from synod.metadata.model import (
    DESCRIPTION_TAG,
    MODEL_TYPE,
    PROMPT_TAG,
    PURGED,
    REGISTERED_MODEL_TYPE,
    Artifact,
    Asset,
    Context,
    Version,
)
from synod.metadata.objects.tags import decode_tags
from synod.metadata.storage.audit_records import IMPORT_ACTION, StoredAuditRecord
from synod.metadata.storage.keys import ALIAS, type_number
from synod.metadata.storage.pin_records import PointerName

EVENT_FIELDS: Final = {
    "registered_model.created": ("name", "tags", "description"),
    "model_version.created": ("name", "version", "source", "run_id", "tags", "description"),
    "model_version_tag.set": ("name", "version", "key", "value"),
    "model_version_tag.deleted": ("name", "version", "key"),
    "model_version_alias.created": ("name", "alias", "version"),
    "model_version_alias.deleted": ("name", "alias"),
    "prompt.created": ("name", "tags", "description"),
    "prompt_version.created": ("name", "version", "template", "tags", "description"),
    "prompt_tag.set": ("name", "key", "value"),
    "prompt_tag.deleted": ("name", "key"),
    "prompt_version_tag.set": ("name", "version", "key", "value"),
    "prompt_version_tag.deleted": ("name", "version", "key"),
    "prompt_alias.created": ("name", "alias", "version"),
    "prompt_alias.deleted": ("name", "alias"),
}
"""The events that can be sent, with the fields of their payloads."""

_SILENT_ACTIONS: Final = frozenset(
    {"rename registered model", "rename asset", "delete registered model", "delete model version", "delete", "purge"}
)
"""As in MLflow, a rename or a deletion has no event, not even for the aliases and tags that go with it."""

_TEMPLATE_TAG: Final = "mlflow.prompt.text"
_PROMPT_MARKERS: Final = (PROMPT_TAG, "_mlflow_prompt_type")

_COMPACTED: Final = "This change was compacted before a console had read it"


class Event(NamedTuple):
    """One of `EVENT_FIELDS`, with its payload."""

    name: str
    data: dict[str, Any]

    @property
    def subject(self) -> str:
        """A short description, such as ``net@3 production``."""
        return f"{_label(self.data)} {self.data.get('alias') or self.data.get('key', '')}".rstrip()

    def concerns(self, events: Collection[str]) -> bool:
        return self.name in events


class Gap(NamedTuple):
    """Events that a transaction may have had, and that can no longer be derived."""

    reason: str
    subject: str = ""
    entity: str = ""
    """Empty if it is not known."""

    def concerns(self, events: Collection[str]) -> bool:
        return any(self.entity in {"", each.partition(".")[0]} for each in events)


def example_event(name: str) -> Event:
    """Return the event for a test of a webhook. It has MLflow's values, by which receivers recognize a test."""
    entity = name.partition(".")[0]
    values = {
        "name": "example_prompt" if entity.startswith("prompt") else "example_model",
        "version": "1",
        "source": "models:/123",
        "run_id": "abcd1234abcd5678",
        "template": "Hello {{name}}!",
        "tags": {"example_key": "example_value"},
        "description": f"An example {entity.replace('_', ' ')}",
    }
    return Event(name, {field: values.get(field, f"example_{field}") for field in EVENT_FIELDS[name]})


class RegistryEvents:
    """The events of one store. Call `open` first."""

    def __init__(self, backend: Backend, reader: RegistryReader) -> None:
        self._backend, self._reader = backend, reader
        self._types: set[int] = set()

    async def open(self) -> None:
        """Read the types of models and versions, which the creation of a webhook has defined."""
        types = self._backend.types
        found = await types.learn_type("artifact", MODEL_TYPE), await types.learn_type("context", REGISTERED_MODEL_TYPE)
        self._types = {each.number for each in found}

    def may_have_events(self, record: StoredAuditRecord) -> bool:
        """Return False for a transaction that has no events, without any read."""
        if record.is_import or record.action == IMPORT_ACTION or record.action in _SILENT_ACTIONS:
            return False
        return bool(self._registry_objects(record) or record.unchanged_aliases)

    async def of(self, record: StoredAuditRecord) -> list[Event | Gap]:
        """Return the events of a transaction: a model's before its versions', and those before its aliases'."""
        record = msgspec.structs.replace(record, objects=self._registry_objects(record))
        later = 0
        while True:
            try:
                return await _Derivation(self._backend, self._reader, record, later).run()
            except Compacted:
                later = await self._backend.db.revision()
            except (msgspec.MsgspecError, ValueError):  # one bad key must not hold up all later events
                return [Gap("The keys of this change are damaged. Run `synod md check`.")]

    def _registry_objects(self, record: StoredAuditRecord) -> tuple[int, ...]:
        return tuple(each for each in record.objects if type_number(each) in self._types)


class _Derivation:
    """The reads for one transaction: at its own revision, or at the revision ``later`` if that is not 0."""

    def __init__(self, backend: Backend, reader: RegistryReader, record: StoredAuditRecord, later: int) -> None:
        self._backend, self._db, self._keys, self._reader = backend, backend.db, backend.keys, reader
        self._record, self._revision = record, record.revision
        self._at, self._is_compacted = later or record.revision, bool(later)
        self._found: list[Event | Gap] = []

    async def run(self) -> list[Event | Gap]:
        objects = await self._backend.reader.read_stored(self._record.objects, self._at)
        versions = [each for each in objects if isinstance(each, Artifact)]
        names = [each.name for each in objects if isinstance(each, Context)]
        names += [split_name(alias).asset for alias in self._record.unchanged_aliases]
        ids = await self._backend.reader.ids_at([self._keys.asset_name(name) for name in names if name], self._at)
        assets = await self._backend.assets.read_assets(sorted(ids | {each.asset for each in versions}), self._at)
        for asset in filter(is_registered, assets):
            await self._read_model(asset, {each.id: each for each in versions if each.asset == asset.id})
        if self._is_compacted and not (all(objects) and all(map(is_registered, assets))):
            self._found.append(Gap(f"{_COMPACTED}, and its model has been deleted.", " ".join(self._record.promoted)))
        return self._found

    async def _read_model(self, asset: Asset, versions: Mapping[int, Artifact]) -> None:
        (head,) = await self._backend.models.heads([asset], self._at)
        of_prompt, owner = is_prompt(head.tags), {"name": asset.name}
        if await self._has_created(self._keys.asset(asset.id)):
            tags = await self._first_tags(head.context.id) if head.context else {}
            entity = "prompt" if is_prompt(tags) else "registered_model"
            self._add(f"{entity}.created", **owner, tags=_payload_tags(tags), description=tags.get(DESCRIPTION_TAG, ""))
        elif of_prompt and head.context and head.context.id in self._record.objects:
            await self._read_tags("prompt_tag", head.context.id, owner)
        for version in versions.values():
            if (number := Version.parse_stored(version.version)) is None:  # a draft
                continue
            owner = {"name": asset.name, "version": version.version}
            if await self._has_created(self._keys.version(asset.id, number)):
                await self._read_new_version(version, owner)
            else:
                await self._read_tags("prompt_version_tag" if of_prompt else "model_version_tag", version.id, owner)
        await self._read_aliases("prompt_alias" if of_prompt else "model_version_alias", asset, versions)

    async def _read_new_version(self, version: Artifact, owner: dict[str, str]) -> None:
        tags = await self._first_tags(version.id)
        entity = "prompt_version" if is_prompt(tags) else "model_version"
        if version.state == PURGED:
            self._found.append(Gap(f"{_COMPACTED}, and the version has been deleted.", _label(owner), entity))
            return
        details = await self._reader.details(version, self._at)
        template = tags.pop(_TEMPLATE_TAG, None) if is_prompt(tags) else None
        self._add(
            f"{entity}.created",
            **owner,
            source=details.source,
            run_id=None if self._record.is_run_inferred else details.run_id or None,
            template=template,
            tags=_payload_tags(tags),
            description=tags.get(DESCRIPTION_TAG) or None,
        )

    async def _read_tags(self, entity: str, identity: int, owner: dict[str, str]) -> None:
        changes = dict(self._record.unchanged_tags)
        if not changes and self._record.action == "tag":  # no other action changes users' tags of an existing object
            items = await self._db.read_prefix(self._keys.tags_of(identity), self._at)
            changes.update(decode_tags(self._written(items)))
            if self._is_compacted:
                reason = f"{_COMPACTED}. Any tag that it deleted, or that has changed again, is not sent."
                self._found.append(Gap(reason, _label(owner), entity))
            else:
                before = await self._db.read_prefix(self._keys.tags_of(identity), self._revision - 1)
                changes.update(dict.fromkeys(sorted(decode_tags(before).keys() - decode_tags(items).keys())))
        for key, value in changes.items():
            if not is_reserved_tag(key):
                self._add(f"{entity}.{'deleted' if value is None else 'set'}", **owner, key=key, value=value)

    async def _read_aliases(self, entity: str, asset: Asset, versions: Mapping[int, Artifact]) -> None:
        for word, target in (await self._alias_targets(asset, versions)).items():
            # MLflow's API does not show an alias that points outside its model, so such a move is a deletion.
            number = versions[target].version if target and target in versions else None
            # Writers can forge an alias's keys and history. Only the pin proves that a maintainer moved it.
            if pin := await self._db.pins.pin(PointerName(asset.name, word), self._at):
                if pin.move is None or pin.move.revision != self._revision:
                    if self._is_compacted:
                        reason = f"{_COMPACTED}. Only the last move of a protected alias is then sent."
                        self._found.append(Gap(reason, pin.name.label, entity))
                    continue
                number = pin.members[-1].version if pin.members else None
            self._add(f"{entity}.{'created' if number else 'deleted'}", name=asset.name, alias=word, version=number)

    async def _alias_targets(self, asset: Asset, versions: Collection[int]) -> dict[str, int | None]:
        """Return the targets that the transaction gave to a model's aliases, by the word after ``@``."""
        targets: dict[str, int | None] = {}
        for word in filter(None, (split_name(each).suffix for each in self._record.promoted)):
            if move := await self._backend.promotion_log.alias_move(asset.id, word, self._revision, self._at):
                targets[word] = move.after
        # Earlier releases record less, but every call that sets an alias writes the back reference at its target.
        named = dict(self._record.unchanged_aliases)
        for version in versions:
            references = await self._db.read_prefix(self._keys.edges_of(version, ALIAS), self._at)
            named.update((item.value.decode(), version) for item in self._written(references))
        for alias, target in named.items():
            model, word = split_name(alias)
            if model == asset.name:
                targets[word] = target
        return targets

    async def _has_created(self, key: bytes) -> bool:
        item = await self._db.get_key(key, self._at)
        return item is not None and item.create_revision == self._revision

    async def _first_tags(self, identity: int) -> dict[str, str]:
        """Return the tags of an object that the transaction created or published."""
        items = await self._db.read_prefix(self._keys.tags_of(identity), self._at)
        return decode_tags([item for item in items if item.create_revision <= self._revision])

    def _written(self, items: list[KeyValue]) -> list[KeyValue]:
        return [item for item in items if item.mod_revision == self._revision]

    def _add(self, event: str, **values: object) -> None:
        self._found.append(Event(event, {field: values[field] for field in EVENT_FIELDS[event]}))


def _payload_tags(tags: Mapping[str, str]) -> dict[str, str]:
    hidden = _PROMPT_MARKERS if is_prompt(tags) else ()
    return {key: value for key, value in tags.items() if key not in hidden and not is_reserved_tag(key)}


def _label(data: Mapping[str, str]) -> str:
    return f"{data['name']}@{data['version']}" if "version" in data else data["name"]
