"""Module paths and names of earlier releases; see `replica.aliases`."""

MOVED = {
    "replica.datasets.inspection.examples.sql": "replica.metadata.examples.sql",
    "replica.datasets.inspection.sheets": "replica.datasets.inspection.score_matrix",  # named by pickles of `Findings`
    "replica.datasets.inspection.shelf": "replica.datasets.inspection.cache",  # named by pickles of `Cache`
    "replica.datasets.inspection.linear": "replica.datasets.inspection.linear_probes",  # and of `LinearProbe`
    "replica.datasets.folder": "replica.datasets.lru_directory",  # named by pickles of `Data` and `Cache`
    # Named by pickles of samples:
    "replica.datasets.content.class_directories": "replica.datasets.content.layouts.class_directories",
    "replica.datasets.content.console_client": "replica.datasets.content.storage.console_client",
    "replica.datasets.content.console_files": "replica.datasets.content.storage.console_files",
    "replica.datasets.content.fileset": "replica.datasets.content.reading.fileset",
    "replica.datasets.content.labelled_files": "replica.datasets.content.layouts.labelled_files",
    "replica.datasets.content.prefetcher": "replica.datasets.content.reading.prefetcher",
    "replica.datasets.content.sources": "replica.datasets.content.storage.sources",
}
RENAMED = {
    "replica.datasets.folder": {"Folder": "LruDirectory"},
}
