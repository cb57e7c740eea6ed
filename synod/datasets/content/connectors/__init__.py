"""Connectors, which read each file format as Arrow batches.

Filters, partitions, joins and row access are format-independent. A new format needs a module here, an entry in
`registry.CONNECTORS` and its suffixes in `formats`.
"""
