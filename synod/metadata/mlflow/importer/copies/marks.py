"""The tags by which an export marks its copies, and its record of what it has written. No I/O."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from synod.metadata.storage.batching import batched

OWN_TAGS: Final = "synod.export."
UID_TAG: Final = OWN_TAGS + "uid"
"""The id and the creation time of the original; of a registered model, only the time."""

STORE_TAG: Final = OWN_TAGS + "store"
"""The store that has created the copy. Releases up to 0.10.0 do not set it."""

NAME_TAG: Final = OWN_TAGS + "name"
"""On a model that has another name on the server: its name in Synod."""

RUN_ID_TAG: Final = "synod.run_id"

PLACEHOLDER: Final = "placeholder"
"""The uid of a version that only takes the number of a purged one."""

RECORD_TAGS: Final = OWN_TAGS + "written."
"""With a store and a number, a part of that store's `ExportRecord`."""

RECORD_FORMAT: Final = "1"
ENTRIES_PER_TAG: Final = 200
"""So many fit in the 5,000 characters of MLflow's shortest column for tags."""

ALL_FILES: Final = "files"
"""The field which says that the record does not name all files that were uploaded."""

HASH_BYTES: Final = 6

_ENTRY: Final = re.compile(r"([A-Za-z0-9+/]{16})([0-9]{1,7})")
_DERIVED_TAG: Final = re.compile(r"synod\.(error|step|(properties|metrics|metric_origins|metric_datasets)\..*)")


class Entry(NamedTuple):
    """The hash of a value that an export has written. A later write has a greater serial number."""

    value: bytes
    serial: int


class ExportRecord:
    """The last value that one store's exports have written to each field of an entity on the server.

    Fields are named as in an import's baseline, such as ``status`` or ``tags.KEY``. Those that can only be added, such
    as ``params.KEY``, ``metrics.KEY`` and ``files.PATH``, have the value True. An entry outlives its field in Synod,
    which is how an import tells a tag that was deleted here from one that was added there.
    """

    def __init__(self, store: str, tags: Mapping[str, str]) -> None:
        self._prefix = f"{RECORD_TAGS}{store}."
        self.entries: dict[bytes, Entry] = {}
        """By the hash of the field's name."""
        self.exists = False
        """False also if the record is damaged, or has a later format."""
        for number in range(sum(key.startswith(self._prefix) for key in tags)):
            version, *words = tags.get(f"{self._prefix}{number}", "").split(" ")
            matches = [match for word in words if (match := _ENTRY.fullmatch(word))]
            self.exists = version == RECORD_FORMAT and len(matches) == len(words)
            if not self.exists:
                self.entries.clear()
                break
            for match in matches:
                hashes = base64.b64decode(match[1])
                self.entries[hashes[:HASH_BYTES]] = Entry(hashes[HASH_BYTES:], int(match[2]))

    @property
    def serial(self) -> int:
        """That of the last write, or 0."""
        return max((entry.serial for entry in self.entries.values()), default=0)

    def has(self, field: str) -> bool:
        """Return True if an export has written a field."""
        return hash_value(field) in self.entries

    def has_value(self, field: str, value: object) -> bool:
        """Return True if this is the last value that an export has written to a field."""
        entry = self.entries.get(hash_value(field))
        return entry is not None and entry.value == hash_value(value)

    def add(self, fields: Mapping[str, object]) -> None:
        """Record a write."""
        serial, self.exists = self.serial + 1, True
        for name, value in fields.items():
            if value is not None:
                self.entries[hash_value(name)] = Entry(hash_value(value), serial)

    def to_tags(self) -> dict[str, str]:
        """Return the tags that store the record. An entry never moves to another, so they can be set one by one."""
        words = [f"{base64.b64encode(name + each.value).decode()}{each.serial}" for name, each in self.entries.items()]
        parts = list(batched(words, ENTRIES_PER_TAG)) or [[]]
        return {f"{self._prefix}{number}": " ".join([RECORD_FORMAT, *part]) for number, part in enumerate(parts)}


def hash_value(value: object) -> bytes:
    """Return the hash of a field's name or value; empty for an absent value."""
    return b"" if value is None else hashlib.sha256(msgspec.json.encode(value, order="sorted")).digest()[:HASH_BYTES]


def link_field(*link: object) -> str:
    """Return the field of a run's link: ``dataset`` with a name and a digest, or ``input`` or ``output`` with an id."""
    return f"links.{' '.join(map(str, link))}"


def without_marks(tags: Mapping[str, str]) -> dict[str, str]:
    """Return tags without an export's bookkeeping."""
    return {key: value for key, value in tags.items() if not key.startswith(OWN_TAGS)}


def is_derived_tag(key: str) -> bool:
    """Return True for a tag in which an export puts something that MLflow has no field for."""
    return _DERIVED_TAG.fullmatch(key) is not None


def is_run_copy(uid: str, start_time: int | None) -> bool:
    """Return False for a run that a user has started with the tags of a copy. MLflow's client replaces a time of 0."""
    return uid.endswith(("-0", f"-{start_time}"))


def is_version_copy(source: str) -> bool:
    """Return False for a version from MLflow's ``copy_model_version``, which has the tags of the one that it copies."""
    return re.fullmatch(r"models:/+[^/]+/[0-9]+", source) is None
