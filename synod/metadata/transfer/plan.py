"""The plan of an import: what becomes of each object of the source. It is complete before the first write."""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from replica.text.asset_names import split_name
from synod.metadata.model import FILE_TYPE, AnyObject, Artifact, Execution, Version
from synod.metadata.model.identifiers import is_external_run_id
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.transfer.provenance import Provenance, native_id
from synod.metadata.transfer.records import ObjectRecord


class Decision(msgspec.Struct, kw_only=True):
    """What becomes of one object."""

    action: Literal["add", "keep", "merge"]
    """``keep`` is for the same object, and ``merge`` for another one that has its name and content."""
    id: int = 0
    """The id here; 0 until the object has been added."""
    changes: dict[str, Any] = {}
    """The fields of the record that get other values here."""
    misfits: list[str] = []
    """The properties that have another type here, and become custom ones."""
    is_revived: bool = False
    """It is a deleted version that a restore brings back."""
    remember: bool = False
    """Record that the uid stands for the existing object, so that a later rename does not separate the two."""
    provenance: Provenance | None = None
    """That of the same object here."""
    conflicts: list[str] = []
    renamed: list[str] = []

    def apply(self, record: ObjectRecord) -> ObjectRecord:
        """Return the record as it is to be added."""
        properties = {name: value for name, value in record.properties.items() if name not in self.misfits}
        custom = {name: record.properties[name] for name in self.misfits} | record.custom
        return msgspec.structs.replace(record, properties=properties, custom=custom, **self.changes)


class ImportPlan(msgspec.Struct):
    """The decisions about a source's objects, and the names that change with them."""

    decisions: dict[str, Decision] = {}
    """By id in the source. Objects that are neither selected nor here have none."""
    asset_names: dict[str, str] = {}
    """The assets that have another name here."""
    existing_assets: set[str] = set()
    """The names of the assets that the store had before."""
    media: dict[str, set[str]] = {}
    """For each resumed run that the store has, by its id in the source: the names of its media there."""
    version_names: dict[str, str] = {}
    """The versions that have another name here, in the form ``NAME/VERSION`` that traces use."""
    run_ids: dict[str, str] = {}
    """MLflow's ids of the runs that have another one here."""
    newest_versions: dict[int, tuple[Version, str]] = {}
    """For each asset here, the source's newest published version that it has: its number there, and here."""

    def note_names(self, record: ObjectRecord, here: AnyObject) -> None:
        """Note what the object of a record is called here."""
        if isinstance(here, Execution) and (run_id := mlflow_run_id(record)) != here.mlflow_id:
            self.run_ids[run_id] = here.mlflow_id
        elif isinstance(here, Artifact) and record.version and here.version and here.name != record.name:
            self.version_names[f"{record.asset}/{record.version}"] = "/".join(split_name(here.name or ""))


def label_of(record: ObjectRecord) -> str:
    """Return ``Type:name`` or ``Type:id``, for a report."""
    return f"{record.type}:{record.id if record.name is None else record.name}"


def mlflow_run_id(run: ObjectRecord) -> str:
    """Return the id by which MLflow's API knows a run in its source."""
    return run.external_id if run.external_id and is_external_run_id(run.external_id) else f"{native_id(run.id):032x}"


def is_mlflow_upload(obj: ObjectRecord | Artifact) -> bool:
    """Return True for a file in a run's MLflow directory. A client may upload it again, with other content."""
    path = parse_path(obj.uri) if obj.type == FILE_TYPE and obj.external_id else None
    return path is not None and path.kind == "mlflow"
