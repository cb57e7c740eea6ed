"""Publishes a profile or a diff as an annotation of its versions, and reads it back."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from synod.datasets.content import ContentError
from synod.datasets.exploration.results import Diff, Profile
from synod.datasets.interfaces import MADE_BY, Artifact, Metadata
from synod.datasets.reports import publish_report

BYTES_MAX: Final = 200 << 10
"""A metadata object is limited to 256 KiB."""

NAMED_MAX: Final = 100
"""The duplicates of each kind that an abridged result names, and the columns whose drift it gives."""

_NAMES: Final = {Profile: "profile", Diff: "diff"}

Result = TypeVar("Result", Profile, Diff)


def record(metadata: Metadata, result: Profile | Diff, *, name: str = "") -> Artifact:
    """Publish a result as an annotation of the versions that it describes: ``NAME-profile`` or ``NAME-diff``.

    Of a large result, the distributions, the examples and then columns are left out, and ``abridged`` is set.

    Raises:
        MetadataError: A version is not published, or the name is used by an artifact of another kind.
    """
    names = [result.version] if isinstance(result, Profile) else [result.before, result.after]
    stored = next((each for each in _abridged(result) if len(msgspec.json.encode(each)) <= BYTES_MAX), None)
    if stored is None:
        raise ContentError(f"the result for {names[-1]} takes more than {BYTES_MAX} bytes, and was not recorded")
    kind = _NAMES[type(result)]
    properties = {MADE_BY: f"synod data {kind}", kind: msgspec.json.decode(msgspec.json.encode(stored))}
    versions = [metadata.resolve(each) for each in names]
    return publish_report(metadata, versions, kind, properties | {"abridged": stored is not result}, name=name)


def recorded(annotation: Artifact, kind: type[Result]) -> Result | None:
    """Return the result that an annotation holds, or None if it holds none of that kind."""
    try:
        return msgspec.convert(annotation.custom.get(_NAMES[kind]), kind)
    except msgspec.ValidationError:
        return None


def _abridged(result: Profile | Diff) -> Iterator[Profile | Diff]:
    yield result
    leaked = result.leaked_samples[:NAMED_MAX]
    if isinstance(result, Diff):
        result = replace(result, leaked_samples=leaked, moved_samples=result.moved_samples[:NAMED_MAX])
        if len(result.drift) > NAMED_MAX:
            yield (result := replace(result, drift=result.drift[:NAMED_MAX]))
        yield replace(result, examples=())
        yield replace(result, examples=(), leaked_samples=(), moved_samples=())
        return
    result = replace(result, leaked_samples=leaked, duplicate_samples=result.duplicate_samples[:NAMED_MAX])
    if len(msgspec.json.encode([leaked, result.duplicate_samples])) > BYTES_MAX // 2:
        result = replace(result, leaked_samples=(), duplicate_samples=())
    yield result
    columns = tuple(replace(each, histogram=(), frequent=()) for each in result.columns)
    while columns:
        yield replace(result, columns=columns)
        columns = columns[: len(columns) // 2]
