"""Files that are added to a version must fit its layout.

A file is added under its path inside the given directory. So ``rides/year=2024`` loses its partition, and an image its
class and its split. The image would even take the labels from all others, which are no longer at the same depth.
"""

from __future__ import annotations

from synod.datasets.content.layouts.partitions import partition_values
from synod.datasets.content.manifest import Manifest
from synod.datasets.content.options import ReadOptions
from synod.filestore.errors import NotATable
from synod.filestore.listing import abbreviate


def member_names(manifest: Manifest) -> list[str]:
    """Return the files that hold a version's rows, or that are its labelled samples."""
    layout = manifest.table or manifest.samples
    return [manifest.files[index].name for index in layout.members] if layout else []


def require_same_layout(old: Manifest, new: Manifest, given: ReadOptions, label: str) -> None:
    """Raise `NotATable` if added files break a version's table, classes, splits or partitions unasked."""
    if old.table and not new.table and given.format is None:
        reasons = "".join(f" ({each})" for each in new.warnings[:1])
        raise NotATable(
            f"{label} is a table, and with the added files it would be none{reasons}. Nothing was published"
        )
    if problem := _find_misfit(old, new, given):
        raise NotATable(
            f"{problem} of {label}. Nothing was published: add a directory in which the new files have their whole "
            f"path, as {member_names(old)[0]} has, or pass inherit=False (--no-inherit)"
        )


def _find_misfit(old: Manifest, new: Manifest, given: ReadOptions) -> str:
    before, after = old.table or old.samples, new.table or new.samples
    if before is None or given.format == "files" or given.labels is False:
        return ""
    if after is None or (before.classes and not after.classes):
        return "the new version would lack the labels"
    if before.splits and not after.splits and given.splits is None:
        return "the new version would lack the splits"
    old_names, new_names = member_names(old), member_names(new)
    added = set(new_names).difference(old_names)
    if before.splits and given.splits is None:
        assigned = {new_names[position] for positions in after.splits.values() for position in positions}
        if names := sorted(added - assigned):
            return f"{abbreviate(names, 3)} would be in no split"
    for key in old.table.partitions if old.table else ():
        names = sorted(name for name in added if key not in partition_values(name))
        if names and all(key in partition_values(name) for name in old_names):
            return f"{abbreviate(names, 3)} would have no value in the partition column {key!r}"
    return ""
