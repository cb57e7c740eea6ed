"""Tags: mutable string labels on any object.

Tags are stored outside the object, so a published version can be tagged although it is immutable. Each tag has its own
key, so writers of different tags do not conflict.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from replica.client import KeyValue
from synod.metadata.model import MODEL_STAGE_TAG, NAME_BYTES_MAX, Ref
from synod.metadata.model.arguments import as_dict, as_text, id_of
from synod.metadata.model.errors import InvalidValue
from synod.metadata.model.redaction import without_url_secrets
from synod.metadata.objects.params import to_text
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.id_scan import read_groups, read_many
from synod.metadata.storage.keys import validate_text
from synod.metadata.storage.pin_records import CONTENT_TAGS, VersionChange
from synod.metadata.storage.transaction import TransactionBuilder

NOTE: Final = "note"
"""The tag that the console shows as a note."""

TAG_BYTES_MAX: Final = 32 << 10

PROMPT_TAGS: Final = frozenset({"mlflow.prompt.text", "_mlflow_prompt_response_format"})
PROMPT_CHARACTERS_MAX: Final = 100_000
"""A prompt's template and response format may be as long as in MLflow. Longer other tags would not fit transactions."""

TAGS_MAX: Final = 64
"""Maximum number of tags in one call."""

V = TypeVar("V")

TRANSACTION_TAGS: Final = 40
"""Tags in one transaction. Each takes up to four operations, and up to 80 kB."""

TRANSACTION_CHARACTERS: Final = 200_000

_tags = msgspec.msgpack.Decoder(tuple[str, str])
decode_tag_pair: Final = _tags.decode


class TagStore:
    """Reads and writes tags. ``on_stage`` adds to each transaction that changes the tag of a model's stage."""

    def __init__(
        self, db: Database, on_stage: Callable[[TransactionBuilder, int, str | None, str | None], Awaitable[None]]
    ) -> None:
        self._db, self._keys = db, db.keys
        self._on_stage = on_stage

    async def tag(self, ref: Ref, tags: Mapping[str, str | None]) -> None:
        """Set tags of an object in any state. None removes a tag, and tags that are not given stay.

        Raises:
            NotFound: there is no such object.
            InvalidValue: a name or value is invalid; nothing was changed.
        """
        identity = id_of(ref)
        wanted = validate_tags(tags)

        async def build(txn: TransactionBuilder) -> None:
            await txn.require_object(self._keys, identity)
            await self.write_tags(txn, identity, wanted)

        await self._db.transact("tag", build, prefetch=[self._keys.tag(identity, name) for name in wanted])

    async def write_tags(self, txn: TransactionBuilder, identity: int, tags: Mapping[str, str | None]) -> None:
        """Add the tags that differ to a transaction; None removes one. They must fit, as one of `split_tags` does."""
        keys = {} if identity in txn.created else {name: self._keys.tag(identity, name) for name in tags}
        await txn.prefetch(keys.values())
        for name, value in tags.items():
            before = decode_tag(await txn.get(keys[name])) if keys else None
            if before != value:
                self.write_tag(txn, identity, name, before, value)
                txn.touched[identity] = None
                if name in CONTENT_TAGS and keys:
                    txn.registry_changes.append(VersionChange(identity))
                if name == MODEL_STAGE_TAG and keys:
                    await self._on_stage(txn, identity, before, value)

    async def write_first(self, txn: TransactionBuilder, identity: int, tags: Mapping[str, str | None]) -> None:
        """Add as many of any number of tags to a transaction as fit."""
        await self.write_tags(txn, identity, split_tags(tags)[0])

    async def write_others(self, identity: int, tags: Mapping[str, str | None]) -> None:
        """Write the tags that `write_first` left, after its transaction has committed."""
        for batch in split_tags(tags)[1:]:
            await self.tag(identity, batch)

    def write_tag(
        self, txn: TransactionBuilder, identity: int, name: str, before: str | None, after: str | None
    ) -> None:
        """Add a tag change and its index entries to a transaction."""
        index = f"tag:{name}"
        if before is not None:
            txn.delete(self._keys.value_entry(index, before, identity))
        if after is None:
            txn.delete(self._keys.tag(identity, name))
        else:
            txn.put(self._keys.value_entry(index, after, identity))
            txn.put(self._keys.tag(identity, name), encode((name, after)))

    async def tags(self, ref: Ref, *, at: int | None = None) -> dict[str, str]:
        """Return the tags of an object."""
        identity = id_of(ref)
        return (await self.tags_at([identity], await self._db.at(at)))[identity]

    async def read_tag(self, name: str, ids: Sequence[int], revision: int) -> list[str | None]:
        """Return one tag of each object, or None where it is missing."""
        keys = [self._keys.tag(each, name) for each in ids]
        return list(map(decode_tag, await read_many(self._db, keys, revision)))

    async def tags_at(self, ids: Sequence[int], revision: int) -> dict[int, dict[str, str]]:
        """Return the tags of many objects at a revision."""
        read = await read_groups(self._db, [self._keys.tags_of(each) for each in ids], revision)
        return {each: decode_tags(items) for each, items in zip(ids, read, strict=True)}


def split_tags(tags: Mapping[str, V]) -> list[dict[str, V]]:
    """Split tags or parameters into at least one batch, each of which fits a transaction."""
    batches: list[dict[str, V]] = [{}]
    size = 0
    for name, value in tags.items():
        if len(batches[-1]) == TRANSACTION_TAGS or size > TRANSACTION_CHARACTERS:
            batches.append({})
            size = 0
        batches[-1][name] = value
        size += len(str(value))
    return batches


def decode_tags(items: Sequence[KeyValue]) -> dict[str, str]:
    return dict(sorted(_tags.decode(item.value) for item in items))


def decode_tag(item: KeyValue | None) -> str | None:
    return None if item is None else _tags.decode(item.value)[1]


def tag_bytes_max(name: str) -> int:
    """Return the maximum size of a tag's value in UTF-8."""
    return 4 * PROMPT_CHARACTERS_MAX if name in PROMPT_TAGS else TAG_BYTES_MAX


def validate_tags(tags: Mapping[str, str | None] | None) -> dict[str, str | None]:
    """Check the names and values of tags. Raises `InvalidValue`."""
    given = as_dict(tags, "tags")
    if len(given) > TAGS_MAX:
        raise InvalidValue(f"one call sets at most {TAGS_MAX} tags, not {len(given)}")
    return {
        validate_text("the name of a tag", name, NAME_BYTES_MAX): _validate_value(name, value)
        for name, value in given.items()
    }


def mask_tags(tags: Mapping[str, V]) -> dict[str, V]:
    """Mask the secrets of URLs in a user's tags. A prompt's text is the content of its version, and stays."""
    return without_url_secrets(as_dict(tags, "tags"), keep=PROMPT_TAGS)


GivenTags: TypeAlias = Mapping[str, Any] | list[str] | tuple[str, ...] | AbstractSet[str]
"""A training's tags: values by name, or only names."""


def convert_tags(tags: GivenTags | None, warn: Callable[[str], object]) -> dict[str, str | None]:
    """Return any number of tags as text, for a training, which no label is worth ending.

    Raises:
        InvalidValue: ``tags`` is neither a mapping nor a collection of names.
    """
    given: Any = tags
    is_collection = isinstance(given, Sequence | AbstractSet) and not isinstance(given, str)
    if is_collection and all(isinstance(name, str) for name in given):
        given = dict.fromkeys(given, "true")
    converted: dict[str, str | None] = {}
    for key, value in as_dict(given, "tags").items():
        try:
            name = validate_text("the name of a tag", to_text(key), NAME_BYTES_MAX)
        except InvalidValue as error:
            warn(f"{error.reason}; that tag is left out")
            continue
        converted[name] = text = None if value is None else to_text(value)
        if text is not None and len(text.encode()) > (limit := tag_bytes_max(name)):
            converted[name] = text.encode()[: limit - 3].decode(errors="ignore") + "…"
            warn(f"the tag {name!r} is truncated: a value has at most {limit} bytes")
    return converted


def _validate_value(name: str, value: object) -> str | None:
    if value is None:
        return None
    found = as_text(f"the tag {name!r}", value)
    if len(found.encode()) > (limit := tag_bytes_max(name)):
        raise InvalidValue(f"the tag {name!r} may have at most {limit} bytes, not {len(found.encode())}")
    return found
