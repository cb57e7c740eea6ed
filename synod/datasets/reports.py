"""Results of the data tools in the metadata store: each is an annotation of the versions that it describes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from replica.text.asset_names import split_name
from synod.datasets.interfaces import Artifact, Metadata

TEXT_CHARACTERS_MAX: Final = 100


def publish_report(
    metadata: Metadata,
    versions: Sequence[Artifact],
    suffix: str,
    properties: Mapping[str, Any],
    *,
    name: str = "",
    **file: Any,
) -> Artifact:
    """Publish an annotation of the versions. By default it is named after the last one: ``NAME-suffix``."""
    named = versions[-1].name or "data"
    name = name or f"{split_name(named).asset or named}-{suffix}"
    distinct = list({each.id: each for each in versions}.values())
    return metadata.publish(
        metadata.draft("annotation", name, of=distinct, inherit=False, properties=properties, **file)
    )


def shorten(text: str) -> str:
    """Truncate a value for a report."""
    return text if len(text) <= TEXT_CHARACTERS_MAX else f"{text[: TEXT_CHARACTERS_MAX - 1]}…"
