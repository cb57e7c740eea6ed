"""Publishes detected errors in the metadata store, as an annotation of the checked dataset version.

Lineage then leads from the data through the findings to artifacts derived from them. The annotation holds the most
probable errors; its data are a table of all of them.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from synod.datasets.content import ContentError, Data
from synod.datasets.content.manifest import MANIFEST
from synod.datasets.detection.findings import Finding, Findings
from synod.datasets.detection.matching import Match, match_rows
from synod.datasets.detection.table import Ints, TableError
from synod.datasets.detection.violations import Undecided
from synod.datasets.reports import publish_report, shorten
from synod.filestore.sources import local_path

if TYPE_CHECKING:
    from synod.datasets.interfaces import Artifact, Metadata

MADE_BY: Final = "synod data check"

CELLS_MAX: Final = 1000
"""Maximum number of cells stored in the annotation's properties."""

DETAILED_CELLS: Final = 50
"""The most probable errors are also stored with their value and suggestion."""

VIOLATIONS_MAX: Final = 100
VIOLATING_ROWS_MAX: Final = 100
REASON_CHARACTERS_MAX: Final = 300

_log = logging.getLogger("synod.datasets")


def annotate(
    metadata: Metadata,
    version: Artifact | Data | str,
    findings: Findings,
    *,
    name: str = "",
    uri: str = "",
    digest: str = "",
    copy: bool | None = None,
) -> Artifact:
    """Publish findings as an annotation of a published dataset version.

    The checked rows are matched with the version's by key or content, so the annotation numbers them as the version
    does. If the version cannot be read, the findings are published as they are, and a warning is logged.

    Args:
        metadata: The metadata store that holds the version.
        version: The dataset version that was checked, its name, or its data or one of their splits.
        findings: The result of `detect`.
        name: The annotation's name. Defaults to the dataset's name with the suffix ``-errors``.
        uri: The location of a file with all findings, if there is one.
        digest: The digest of that file.
        copy: Whether to store a table of all findings in place of that file. By default it is stored unless there is
            a file, and that is remote or has at most 1,000 findings. It is always stored if the version orders its
            rows differently, because the file would name other rows.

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
    count = properties["wrong_cells"]
    if match.rows is not None:
        uri, digest, copy = "", "", True
    elif copy is None:
        copy = not uri or (count > CELLS_MAX and local_path(uri) is not None)
    publish = partial(publish_report, metadata, [data.artifact], "errors", properties, name=name)
    try:
        made = publish(data=_as_columns(findings, match.rows), key=()) if copy else publish(uri=uri, digest=digest)
    except (ContentError, ImportError) as error:
        made = publish(uri=uri, digest=digest)
        kept = min(count, CELLS_MAX)
        _log.warning("%s names %d of %d cells, and their table was not stored: %s", made.name, kept, count, error)
    if problem is not None:
        # Logged, because a filter that turns warnings into errors would raise after the annotation is published.
        _log.warning(
            "%s: the findings were attached without checking that they are about its rows: %s", data.name, problem
        )
    return made


def _as_columns(findings: Findings, rows: Ints | None) -> dict[str, list[Any]]:
    cells = findings.worst()
    fields = {
        name: [getattr(each, name) for each in cells] for name in ("column", "value", "probability", "suggestion")
    }
    return {"row": [1 + (each.row if rows is None else int(rows[each.row])) for each in cells], **fields}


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
            | ({"undecided": each.reason[:REASON_CHARACTERS_MAX]} if isinstance(each, Undecided) else {})
            for each in findings.violations[:VIOLATIONS_MAX]
        ],
    }


def wrong_rows(annotation: Artifact | Data) -> list[int]:
    """Return the zero-based rows in which an annotation lists errors, for example to exclude them from training.

    If the annotation has the property ``split``, they are rows of that split. More than 1,000 errors are read from its
    table; pass ``md.open(annotation)`` if that needs the store's credentials.

    Raises:
        ValueError: The annotation lists only some of the errors, and has no table.
        ContentError: Its table cannot be read.
    """
    artifact = annotation.artifact if isinstance(annotation, Data) else annotation
    properties: Mapping[str, Any] = artifact.custom
    if len(properties["cells"]) >= properties["wrong_cells"]:
        return sorted({row for row, *_ in properties["cells"]})
    if not artifact.uri or not artifact.digest:
        raise ValueError(
            f"the annotation lists only {len(properties['cells'])} of {properties['wrong_cells']} wrong cells: "
            "check the version again, or read the file of --findings if you have one"
        )
    data = annotation if isinstance(annotation, Data) else Data(annotation)
    return sorted({int(row) - 1 for row in data.to_arrow(["row"]).column(0).to_pylist()})


def last_check(metadata: Metadata, data: Data) -> Artifact:
    """Return the newest annotation with findings about a version or its split. Raises `TableError`."""
    edges = [edge for edge in metadata.edges(data.id) if edge.kind == "dependency" and edge.source == data.id]
    for identity in sorted((edge.target for edge in edges), reverse=True):
        found: Artifact = metadata.get(identity)
        is_check = found.state == "PUBLISHED" and found.custom.get("made_by") == MADE_BY
        if is_check and found.custom.get("split", "") == data.split_name:
            return found
    raise TableError(f"{data.name} has no recorded findings: run synod data check {data.name}")


def stored_findings(annotation: Data) -> list[Finding]:
    """Return all findings of an annotation. Raises `TableError` and `ContentError`."""
    if MANIFEST not in annotation.artifact.custom:
        raise TableError(f"{annotation.name} has no table of its findings: check the version again")
    return [Finding(**cell | {"row": cell["row"] - 1}) for cell in annotation]
