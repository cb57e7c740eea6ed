"""The three-way merge of a copy's fields into its original. Values are compared in the form that MLflow has them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from synod.metadata.mlflow.api.models.mapping import is_reserved_tag
from synod.metadata.mlflow.importer.baselines import Baselines, Fields, Merge, prefixed, select
from synod.metadata.mlflow.importer.copies.limits import names_by_key
from synod.metadata.mlflow.importer.copies.marks import RUN_ID_TAG, UID_TAG, is_derived_tag, without_marks
from synod.metadata.mlflow.importer.copies.recognition import OwnCopies
from synod.metadata.mlflow.importer.job import ImportJob, is_name
from synod.metadata.model import DESCRIPTION_TAG
from synod.metadata.objects.tags import tag_bytes_max


class CopyMerges:
    """Opens the merges of copies."""

    def __init__(self, job: ImportJob, baselines: Baselines, copies: OwnCopies) -> None:
        self._job, self._baselines, self._copies = job, baselines, copies

    async def open(self, label: str, tags: Mapping[str, str], *identity: object) -> CopyMerge:
        """Return the merge of the copy with these tags. An original has a baseline for each server's copy of it."""
        merge = await self._baselines.load("copies", (tags[UID_TAG], *identity))
        merge.rebase(self._copies.record(tags), is_copy=True)
        return CopyMerge(self._job, label, merge)


class CopyMerge:
    """The merge of one copy: call the ``compare`` methods and `begin`, apply the changes, and commit the `baseline`."""

    def __init__(self, job: ImportJob, label: str, baseline: Merge) -> None:
        self._job, self._label, self.baseline = job, label, baseline
        self._ours: dict[str, Any] = {}
        self._theirs: dict[str, Any] = {}
        self._tag_names: dict[str, list[str]] = {}
        self.tags: dict[str, str | None] = {}
        """After `begin`: the tags to write, by their names here."""

    def compare(self, ours: Fields, theirs: Fields) -> None:
        """Add fields."""
        self._ours.update(ours)
        self._theirs.update(theirs)

    def compare_tags(self, ours: Mapping[str, str], theirs: Mapping[str, str], limit: int) -> None:
        """Add the tags, whose values the export cuts to ``limit`` characters."""
        ours, theirs = _user_tags(ours), _user_tags(theirs)
        self._tag_names = names_by_key(ours)
        fitted = {key: ours[names[0]][:limit] for key, names in self._tag_names.items()}
        self.compare(prefixed("tags", fitted), prefixed("tags", theirs))

    def compare_description(self, our_tags: Mapping[str, str], theirs: str | None) -> None:
        """Add the description of a model or a version."""
        field = f"tags.{DESCRIPTION_TAG}"
        self.compare({field: our_tags.get(DESCRIPTION_TAG) or None}, {field: theirs or None})

    def compare_additions(self, group: str, ours: Iterable[str], theirs: Iterable[str]) -> None:
        """Add a group whose entries MLflow can only add, such as ``params``. None of ours is ever removed."""
        present = dict.fromkeys(theirs, True)
        self.compare(prefixed(group, dict.fromkeys(present.keys() & set(ours), True)), prefixed(group, present))

    async def begin(self) -> dict[str, Any]:
        """Return the fields that only MLflow has changed, and report those that both sides have."""
        changes = await self.baseline.begin(self._label, self._ours, self._theirs)
        for key, value in select("tags", changes).items():
            name = self._tag_names.get(key, [key])[0]
            if is_name(name) and len((value or "").encode()) <= tag_bytes_max(name):
                self.tags[name] = value
                self._job.count_change("tags", self._ours.get(f"tags.{key}"), value)
            else:
                self._job.conflict(f"{self._label} cannot store the tag {key[:80]!r}, whose key or value is too long")
        return changes


def report_deleted_copy(job: ImportJob, label: str) -> None:
    """Report that an original outlives its copy."""
    job.conflict(f"{label} was exported from here, and stays although its copy is deleted in MLflow")


def _user_tags(tags: Mapping[str, str]) -> dict[str, str]:
    return {
        key: value
        for key, value in without_marks(tags).items()
        if not (key == RUN_ID_TAG or is_derived_tag(key) or is_reserved_tag(key))
    }
