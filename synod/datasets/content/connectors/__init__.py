"""Connectors, which read each file format as Arrow batches.

Filters, partitions, joins and row access are format-independent. A new format needs a module here, an entry in
`registry.CONNECTORS` and its suffixes in `formats`. The names exported here are the API of an earlier release.
"""

from synod.datasets.content.connectors._compat import ENDINGS, Connector, Opener, Reader, connector, format_of
from synod.datasets.content.connectors.registry import CONNECTORS
from synod.datasets.content.errors import MissingLibrary, NotATable

__all__ = [
    "CONNECTORS",
    "ENDINGS",
    "Connector",
    "MissingLibrary",
    "NotATable",
    "Opener",
    "Reader",
    "connector",
    "format_of",
]
