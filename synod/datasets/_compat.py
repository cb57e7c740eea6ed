"""Module paths and names of earlier releases; see `replica.aliases`."""

MOVED = {
    "replica.datasets.inspection.examples.sql": "synod.metadata.examples.sql",
    "replica.datasets.inspection.sheets": "synod.datasets.inspection.score_matrix",  # named by pickles of `Findings`
    "replica.datasets.inspection.shelf": "synod.datasets.inspection.cache",  # named by pickles of `Cache`
    "replica.datasets.inspection.linear": "synod.datasets.inspection.linear_probes",  # and of `LinearProbe`
    "replica.datasets.folder": "synod.datasets.lru_directory",  # named by pickles of `Data` and `Cache`
    # Named by pickles of samples:
    "replica.datasets.content.class_directories": "synod.datasets.content.layouts.class_directories",
    "replica.datasets.content.console_client": "synod.datasets.content.storage.console_client",
    "replica.datasets.content.console_files": "synod.datasets.content.storage.console_files",
    "replica.datasets.content.fileset": "synod.datasets.content.reading.fileset",
    "replica.datasets.content.labelled_files": "synod.datasets.content.layouts.labelled_files",
    "replica.datasets.content.prefetcher": "synod.datasets.content.reading.prefetcher",
    "replica.datasets.content.sources": "synod.datasets.content.storage.sources",
}
RENAMED = {
    "replica.datasets.folder": {"Folder": "LruDirectory"},
}
