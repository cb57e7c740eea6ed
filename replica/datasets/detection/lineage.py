"""Findings in the metadata store: an annotation that depends on the version of the data set that was judged.

Lineage then leads from the data over the findings to whatever was made with them. The surest cells stand in the
annotation itself; all of them belong in a file, whose URI and digest it names.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from replica.datasets.detection.findings import Findings

if TYPE_CHECKING:
    from replica.datasets.interfaces import Artifact, Metadata

CELLS_MAX: Final = 1000
"""So many cells stand in the annotation, the surest ones."""


def annotate(
    metadata: Metadata, version: Artifact, findings: Findings, *, name: str = "", uri: str = "", digest: str = ""
) -> Artifact:
    """Publish findings as an annotation of a published version of a data set.

    Args:
        metadata: where the version is.
        version: what was judged.
        findings: what was found.
        name: of the annotation; by default that of the data set with ``-errors`` behind it.
        uri: of a file with all findings, if there is one, and its `digest`.

    Raises:
        MetadataError: the version is not published, or the name belongs to another kind of thing.
    """
    named = version.name or "data"
    data_set = named.rpartition("@")[0] or named
    draft = metadata.draft(
        "annotation",
        name or f"{data_set}-errors",
        of=[version],
        uri=uri,
        digest=digest,
        properties=annotation_properties(findings),
    )
    return metadata.publish(draft)


def annotation_properties(findings: Findings, limit: int = CELLS_MAX) -> dict[str, Any]:
    """What the annotation says: how many cells are wrong in each column, and the surest ones, rows from 0."""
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
    """The rows, from 0, that have wrong cells by an annotation, so that a training can leave them out.

    Raises:
        ValueError: there are more than the annotation names.
    """
    properties: Mapping[str, Any] = annotation.custom
    if len(properties["cells"]) < properties["wrong_cells"]:
        raise ValueError(
            f"the annotation names {len(properties['cells'])} of {properties['wrong_cells']} wrong cells: "
            "read the file at its URI"
        )
    return sorted({row for row, *_ in properties["cells"]})
