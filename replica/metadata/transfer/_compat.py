"""Names that earlier releases exported from `replica.metadata.transfer`."""

from replica.metadata.transfer.importer import ImportReport, import_records

Brought = ImportReport
bring = import_records
