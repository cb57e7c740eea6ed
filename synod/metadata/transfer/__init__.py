"""Export and import of metadata: JSON Lines and Parquet files, MLflow stores and ML Metadata databases.

Every source but MLflow (`from_mlflow`) is read as a stream of the same `records`: types, objects, edges, assets,
aliases, metric points and traces. One `importer` writes them to a store. Every import has these guarantees:

- *Planned.* The whole source is read, and each object's fate decided (`planner`), before anything is written.
- *Idempotent.* Each imported object commits together with its uid (`provenance`), so a repeated import skips it.
- *Resumable.* Repeating an interrupted import continues it.
- *Merging.* An object that both stores have is imported once. A conflict is reported and stops nothing (`conflicts`).
- *Additive.* It undoes no decision in the store (`points`, `edges`, `promotions`).
- *Reported.* The result counts what was added, already present and left out, with the reasons.

An export shows one revision. Ids belong to a store and change on import; everything else is preserved.
"""

from synod.metadata.transfer.exporter import export
from synod.metadata.transfer.files import TransferFileError, read_lines, write_lines
from synod.metadata.transfer.importer import import_records
from synod.metadata.transfer.report import ImportReport

__all__ = [
    "ImportReport",
    "TransferFileError",
    "import_records",
    "export",
    "read_lines",
    "write_lines",
]
