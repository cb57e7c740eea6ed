"""Fits names and values to MLflow's limits, and reports each change. No I/O."""

from __future__ import annotations

import hashlib
import math
import posixpath
import re
import sys
import unicodedata
from collections.abc import Callable, Collection, Mapping
from typing import Final, TypeAlias

import msgspec

from synod.metadata.mlflow.api.validation import KEY_CHARACTERS_MAX
from synod.metadata.model import DETAILS_PROPERTY, RESERVED
from synod.metadata.objects.file_registry import MANIFEST

Note: TypeAlias = Callable[[str], None]

Collation: TypeAlias = Callable[[str], str]
"""Gives the same result for the names that a server takes for the same."""

DIGEST_CHARACTERS_MAX: Final = 36
PARAM_CHARACTERS_MAX: Final = 6000
MODEL_TAG_CHARACTERS_MAX: Final = 100_000

_NOT_IN_KEYS: Final = re.compile(r"[^/\w.\- :]")
_NOT_IN_MODEL_NAMES: Final = re.compile(r"[/:]")


def fingerprint(*parts: object) -> str:
    """Return a short hash of entities and plain values."""
    return hashlib.sha256(msgspec.msgpack.encode(parts, order="deterministic")).hexdigest()[:32]


def fold(name: str) -> str:
    """Return a name as MySQL's default collations compare it: without case, accents and final spaces."""
    letters = (each for each in unicodedata.normalize("NFKD", name) if not unicodedata.combining(each))
    return "".join(letters).casefold().rstrip(" ")


def with_hash(key: str, name: str) -> str:
    """Return a key that only this name gets."""
    return f"{key[: KEY_CHARACTERS_MAX - 9]}_{fingerprint(name)[:8]}"


def to_plain_key(kind: str, name: str) -> str:
    """Return a name without the characters that MLflow does not allow in one of its kind."""
    if kind.startswith("logged model"):  # the keys of its parameters and tags may have any
        return name
    key = (_NOT_IN_MODEL_NAMES if kind == "model" else _NOT_IN_KEYS).sub("_", name)
    if posixpath.normpath(key) != key or key == "." or key.startswith(("..", "/")):  # a key must be a plain path
        key = re.sub(r"[/.]", "_", key)
    return key


def fit_keys(
    kind: str, names: Collection[str], note: Note, collate: Collation = str, present: Collection[str] = ()
) -> dict[str, str]:
    """Return a distinct key for each name. ``recall@5`` becomes ``recall_5``, with a hash if that is taken.

    Of names that the server takes for the same, such as ``K`` and ``k``, one that is ``present`` there keeps its key.
    """
    keys, taken, spellings = {}, set[str](), {collate(key): key for key in present}
    for name in sorted(names, key=lambda name: (to_plain_key(kind, name) != name, name)):
        key = to_plain_key(kind, name)
        is_taken = collate(key) in taken or spellings.get(collate(key), key) != key
        if len(key) > KEY_CHARACTERS_MAX or is_taken:
            key = with_hash(key, name)
        if key != name:
            note(f"MLflow does not allow the name of the {kind} {name!r}, which is {key!r} there")
        keys[name] = key
        taken.add(collate(key))
    return keys


def names_by_key(names: Collection[str], kind: str = "") -> dict[str, list[str]]:
    """Return every key that `fit_keys` may have given to the names, each with its names, the likeliest first."""
    found = {name: [name] for name in names}
    for name in sorted(names):
        plain = to_plain_key(kind, name)
        for key in {plain, with_hash(plain, name)} - {name}:
            found.setdefault(key, []).append(name)
    return found


def fit_pairs(
    kind: str, pairs: Mapping[str, str], limit: int, note: Note, collate: Collation, *, present: Collection[str]
) -> dict[str, str]:
    """Return parameters or tags with valid keys, and with values of at most ``limit`` characters."""
    for name, value in pairs.items():
        if len(value) > limit:
            note(f"the {kind} {name!r} is cut from {len(value)} to {limit} characters")
    return {key: pairs[name][:limit] for name, key in fit_keys(kind, pairs, note, collate, present).items()}


def fit_digest(digest: str) -> str:
    """Return a digest, or the first digits of one that is too long."""
    return digest if len(digest) <= DIGEST_CHARACTERS_MAX else digest.rpartition(":")[2][:DIGEST_CHARACTERS_MAX]


def point_key(step: int | None, time_ms: int, value: float) -> tuple[int, int, float | None]:
    """Return what identifies a point in MLflow's database, which stores the largest float for an infinite one."""
    stored = None if math.isnan(value) else max(-sys.float_info.max, min(value, sys.float_info.max))
    return step or 0, time_ms, stored


def property_tags(properties: Mapping[str, object]) -> dict[str, str]:
    """Return tags for an object's properties, which MLflow does not have. Synod's bookkeeping is left out."""
    return {
        f"{RESERVED}properties.{name}": value if isinstance(value, str) else msgspec.json.encode(value).decode()
        for name, value in properties.items()
        if name not in {DETAILS_PROPERTY, MANIFEST} and not name.startswith((RESERVED, "mlflow."))
    }
