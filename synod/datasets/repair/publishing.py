"""`repair`: publishes a corrected table as the successor of a version."""

from __future__ import annotations

import logging
import tempfile
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Literal, NamedTuple

from replica.text.asset_names import split_name
from synod.datasets.content import Data, NotATable
from synod.datasets.detection import Finding, TableError, read_table
from synod.datasets.interfaces import REPAIR, Artifact, Metadata
from synod.datasets.repair.corrections import Correction, plan_corrections, without_respellings
from synod.datasets.repair.staging import StagedCopy


class Repair(NamedTuple):
    """The result of `repair`."""

    version: Artifact | None
    """The new version; None after a dry run, or if there was nothing to correct."""
    corrections: list[Correction]
    """The cells whose values change, as a diff of the two versions shows them."""


def repair(
    metadata: Metadata,
    version: Artifact | Data | str,
    labels: Any = None,
    accepted: Iterable[Finding] = (),
    *,
    name: str = "",
    bump: Literal["schema", "revision", "patch"] = "patch",
    of: Iterable[Artifact] = (),
    types: Mapping[str, Any] | None = None,
    reformat: bool = False,
    dry_run: bool = False,
) -> Repair:
    """Publish a copy of a table with corrected cells. It keeps the key, the read options and the properties.

    Args:
        metadata: The metadata store that holds the version.
        version: The version, its name, its data, or the split whose rows the corrections count.
        labels: Corrected rows or `Labels`, as for `detect`. They overrule suggestions. In CSV, a text is written
            as it is given, and a number with the file's decimal mark.
        accepted: The findings whose suggestions are applied, such as some of ``Findings.worst()``.
        name: The asset of the new version. By default the version's own, whose latest it must be.
        bump: Which part of the version number is incremented.
        of: Artifacts that the new version depends on besides the old one, such as the findings.
        types: Columns to convert once they are clean. All others keep their types.
        reformat: Also apply the corrections that look like a spreadsheet's reformatting.
        dry_run: Check and return the corrections, but publish nothing.

    Raises:
        TableError: The corrections do not fit the version, or would change other cells. Nothing was published.
        ContentError: The data cannot be read or written, or the corrected key is not unique. Nothing was published.
    """
    data = version if isinstance(version, Data) else metadata.open(version)
    old = metadata.get(data.artifact.id)
    name = name or split_name(old.name).asset
    warn = partial(logging.getLogger("synod.datasets").warning, "%s: %s", data.name)
    with tempfile.TemporaryDirectory(prefix="synod-repair-") as directory:
        try:
            _require_repairable(metadata, data, old, name)
            table = read_table(data)
            corrections = plan_corrections(table, data, labels, accepted, warn, reformat=reformat)
            if not corrections and not types:
                return Repair(None, [])
            copy = StagedCopy(data, Path(directory), warn)
            stored_names = dict(zip(table.names, data.schema.names, strict=True))  # the table's are normalized
            copy.apply([each._replace(column=stored_names[each.column]) for each in corrections])
            options = copy.verify(types or {})
            _require_repairable(metadata, data, old, name)  # a large table takes a while
        except (TableError, NotATable) as error:
            raise TableError(f"{data.name} was not repaired: {error}") from None
        corrections = without_respellings(corrections, copy.changed_values(), warn)
        if any(each.column in data.manifest.key for each in corrections):
            warn("keys are corrected, so annotations and splits no longer match those rows")
        if dry_run:
            return Repair(None, corrections)
        repaired = metadata.draft(
            old.type.removeprefix("synod."),
            name,
            of=[old, *of],
            properties=old.custom | {REPAIR: {"cells": len(corrections)}},
            data=copy.path,
            copy=True,
            key=data.manifest.key,
            unique=data.manifest.unique,
            options=options,
            inherit=False,
            publish=bump,
        )
    return Repair(repaired, corrections)


def _require_repairable(metadata: Metadata, data: Data, version: Artifact, name: str) -> None:
    if data.parts:
        raise TableError(f"it is a package: repair one of {', '.join(data.parts)}, and package the result")
    if version.state != "PUBLISHED":
        advice = f". Unarchive it first: synod md archive --undo {version.name}" if version.state == "ARCHIVED" else ""
        raise TableError(f"it is {version.state}, and only a published version can have a successor{advice}")
    if version.name == f"{name}@{version.version}":
        latest = metadata.resolve(f"{name}@latest")
        if latest.id != version.id:
            raise TableError(
                f"the result would supersede {latest.name} without its changes. Repair or archive that version, or "
                "publish under another name with name= (--name)"
            )
