"""The copies that MLflow's API has made of a model version.

A copy has no edge to its original, because that would keep the original from being deleted. The two share their files,
and so their URI, which no rename changes.
"""

from __future__ import annotations

import re
from typing import Final

from synod.metadata.backend import Backend
from synod.metadata.model import DETAILS_PROPERTY, MODEL_TYPE, Artifact
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.keys import type_number

_VERSION_SOURCE: Final = re.compile(r"models:/.+/\d+")


async def read_same_files(backend: Backend, version: Artifact, revision: int) -> list[Artifact]:
    """Return the other model versions that have a version's URI. It scans them all, because URIs have no index."""
    if version.type != MODEL_TYPE or not version.uri:
        return []
    found: list[Artifact] = []
    async for page in backend.db.scan(*backend.keys.objects_of(type_number(version.id)), revision):
        found += [each for each in map(decode_object, page) if isinstance(each, Artifact) and each.uri == version.uri]
    return [each for each in found if each.id != version.id]


def is_copy_of(version: Artifact, original: Artifact) -> bool:
    """Return True if the later of two versions with one URI was registered from a version, and not from those files."""
    details = version.custom.get(DETAILS_PROPERTY)
    if version.created <= original.created or not isinstance(details, dict):
        return False
    is_native = DETAILS_PROPERTY not in original.custom  # MLflow's clients name such a version by its URI too
    return is_native or _VERSION_SOURCE.fullmatch(str(details.get("source"))) is not None
