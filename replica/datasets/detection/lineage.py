"""Publishes detected errors in the metadata store, as an annotation of the checked dataset version.

Lineage then leads from the data through the findings to artifacts derived from them. The annotation holds the most
probable errors; the full list belongs in a file, which it references by URI and digest.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from replica.datasets.detection.findings import Findings

if TYPE_CHECKING:
    from replica.datasets.interfaces import Artifact, Metadata

CELLS_MAX: Final = 1000
"""Maximum number of cells stored in the annotation."""


def annotate(
    metadata: Metadata, version: Artifact, findings: Findings, *, name: str = "", uri: str = "", digest: str = ""
) -> Artifact:
    """Publish findings as an annotation of a published dataset version.

    Args:
        metadata: The metadata store that holds the version.
        version: The dataset version that was checked.
        findings: The result of `detect`.
        name: The annotation's name. Defaults to the dataset's name with the suffix ``-errors``.
        uri: The location of a file with all findings, if there is one.
        digest: The digest of that file.

    Raises:
        MetadataError: The version is not published, or the name is used by an artifact of another kind.
    """
    named = version.name or "data"
    dataset = named.rpartition("@")[0] or named
    draft = metadata.draft(
        "annotation",
        name or f"{dataset}-errors",
        of=[version],
        uri=uri,
        digest=digest,
        properties=annotation_properties(findings),
    )
    return metadata.publish(draft)


def annotation_properties(findings: Findings, limit: int = CELLS_MAX) -> dict[str, Any]:
    """Return the error count of each column and the most probable errors, with zero-based rows."""
    wrong = findings.wrong.sum(axis=0).tolist()
    return {
        "made_by": "synod data check",
        "rows": findings.table.rows,
        "threshold": findings.threshold,
        "labelled_cells": int(findings.labelled.sum()),
        "wrong_cells": sum(wrong),
        "wrong_by_column": {name: count for name, count in zip(findings.table.names, wrong, strict=True) if count},
        "cells": [[each.row, each.column, round(each.probability, 4)] for each in findings.worst(limit)],
    }


def wrong_rows(annotation: Artifact) -> list[int]:
    """Return the zero-based rows in which an annotation lists errors, for example to exclude them from training.

    Raises:
        ValueError: The annotation lists only some of the errors.
    """
    properties: Mapping[str, Any] = annotation.custom
    if len(properties["cells"]) < properties["wrong_cells"]:
        raise ValueError(
            f"the annotation lists only {len(properties['cells'])} of {properties['wrong_cells']} wrong cells: "
            "read the file at its URI"
        )
    return sorted({row for row, *_ in properties["cells"]})
