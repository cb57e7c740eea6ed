"""Names that earlier releases exported from `replica.metadata.transfer`."""

from replica.metadata.transfer.importer import import_records
from replica.metadata.transfer.report import ImportReport

Brought = ImportReport
bring = import_records
