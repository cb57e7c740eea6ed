"""Metadata on their way out of a store and into one: files, and what other systems have kept.

Whatever is brought in comes as the same *records* (`records`): types, objects, edges, assets, aliases, points of
metrics. A reader makes them: of a file that was exported here, of MLflow's folder or database, of ML Metadata's
database. One writer (`importing`) puts them into a store. What it promises:

- *Twice adds nothing.* Every object that is brought in leaves a note of where it came from, in the same transaction.
  Who brings it again finds the note.
- *Whole or going on.* An import that was interrupted is done again, and goes on where it stood.
- *Merged.* What both stores know is imported once. A conflict is reported and stops nothing else (`merging`).
- *Counted.* It answers how many of each kind came, were there, and were left out, and names why.

An export shows one revision. Ids are the store's own and change on the way; everything else is the same behind it.
"""

from replica.metadata.transfer._compat import Brought, bring
from replica.metadata.transfer.exporter import export
from replica.metadata.transfer.files import TransferFileError, read_lines, write_lines
from replica.metadata.transfer.importer import ImportReport, import_records

__all__ = [
    "Brought",
    "bring",
    "ImportReport",
    "TransferFileError",
    "import_records",
    "export",
    "read_lines",
    "write_lines",
]
