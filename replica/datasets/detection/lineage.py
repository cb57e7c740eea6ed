"""Publishes detected errors in the metadata store, as an annotation of the checked dataset version.

Lineage then leads from the data through the findings to artifacts derived from them. The annotation holds the most
probable errors; the full list belongs in a file, which it references by URI and digest.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from replica.datasets.content import ContentError, Data
from replica.datasets.detection.findings import Findings
from replica.datasets.detection.matching import Match, match_rows
from replica.datasets.detection.table import Ints
from replica.datasets.reports import publish_report, shorten

if TYPE_CHECKING:
    from replica.datasets.interfaces import Artifact, Metadata

MADE_BY: Final = "synod data check"

CELLS_MAX: Final = 1000
"""Maximum number of cells stored in the annotation."""

DETAILED_CELLS: Final = 50
"""The most probable errors are also stored with their value and suggestion."""

VIOLATIONS_MAX: Final = 100
VIOLATING_ROWS_MAX: Final = 100


def annotate(
    metadata: Metadata,
    version: Artifact | Data | str,
    findings: Findings,
    *,
    name: str = "",
    uri: str = "",
    digest: str = "",
) -> Artifact:
    """Publish findings as an annotation of a published dataset version.

    The checked rows are matched with the version's by key or content, so the annotation numbers them as the version
    does. If the version cannot be read, the findings are published as they are, and a warning is logged.

    Args:
        metadata: The metadata store that holds the version.
        version: The dataset version that was checked, its name, or its data or one of their splits.
        findings: The result of `detect`.
        name: The annotation's name. Defaults to the dataset's name with the suffix ``-errors``.
        uri: The location of a file with all findings, if there is one. If the version orders its rows differently,
            that file would name other rows, and a table of the findings is published in its place.
        digest: The digest of that file.

    Raises:
        TableError: The findings are about other rows than the version has. Nothing was published.
        MetadataError: The version is not published, or the name is used by an artifact of another kind.
    """
    data = version if isinstance(version, Data) else metadata.open(version)
    try:
        match, problem = match_rows(findings, data), None
    except (ContentError, ImportError, OSError) as error:
        match, problem = Match(None, data.split_name), error
    properties = annotation_properties(findings, rows=match.rows) | {"verified": problem is None}
    properties |= {"split": match.split} if match.split else {}
    file: dict[str, Any] = {"uri": uri, "digest": digest}
    if uri and match.rows is not None:
        file = {"data": _as_columns(findings, match.rows), "key": ()}
    made = publish_report(metadata, [data.artifact], "errors", properties, name=name, **file)
    if problem is not None:
        # Logged, because a filter that turns warnings into errors would raise after the annotation is published.
        logging.getLogger("synod.datasets").warning(
            "%s: the findings were attached without checking that they are about its rows: %s", data.name, problem
        )
    return made


def _as_columns(findings: Findings, rows: Ints) -> dict[str, list[Any]]:
    cells = findings.worst()
    fields = {
        name: [getattr(each, name) for each in cells] for name in ("column", "value", "probability", "suggestion")
    }
    return {"row": [int(rows[each.row]) + 1 for each in cells], **fields}


def annotation_properties(findings: Findings, limit: int = CELLS_MAX, *, rows: Ints | None = None) -> dict[str, Any]:
    """Return the error count of each column, the most probable errors and the violations, with zero-based rows.

    ``rows`` gives the number under which each row of the findings is stored.
    """

    def number(row: int) -> int:
        return row if rows is None else int(rows[row])

    wrong, cells = findings.wrong.sum(axis=0).tolist(), findings.worst(limit)
    return {
        "made_by": MADE_BY,
        "rows": findings.table.rows,
        "threshold": findings.threshold,
        "labelled_cells": int(findings.labelled.sum()),
        "wrong_cells": sum(wrong),
        "wrong_by_column": {name: count for name, count in zip(findings.table.names, wrong, strict=True) if count},
        "cells": [[number(each.row), each.column, round(each.probability, 4)] for each in cells],
        "details": [
            [shorten(each.value), each.suggestion and shorten(each.suggestion)] for each in cells[:DETAILED_CELLS]
        ],
        "violations": [
            {
                "constraint": shorten(each.constraint),
                "count": len(each.rows),
                "rows": sorted(map(number, each.rows))[:VIOLATING_ROWS_MAX],
            }
            for each in findings.violations[:VIOLATIONS_MAX]
        ],
    }


def wrong_rows(annotation: Artifact) -> list[int]:
    """Return the zero-based rows in which an annotation lists errors, for example to exclude them from training.

    If the annotation has the property ``split``, they are rows of that split.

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
