"""Names that earlier releases exported from `synod.metadata.transfer`."""

from synod.metadata.transfer.importer import import_records
from synod.metadata.transfer.report import ImportReport

Brought = ImportReport
bring = import_records
