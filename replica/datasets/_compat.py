"""Module paths and names of earlier releases; see `replica.aliases`."""

MOVED = {
    "replica.datasets.inspection.examples.sql": "replica.metadata.examples.sql",
    "replica.datasets.inspection.sheets": "replica.datasets.inspection.score_matrix",  # named by pickles of `Findings`
    "replica.datasets.inspection.shelf": "replica.datasets.inspection.cache",  # named by pickles of `Cache`
    "replica.datasets.inspection.linear": "replica.datasets.inspection.linear_probes",  # and of `LinearProbe`
    "replica.datasets.folder": "replica.datasets.lru_directory",  # named by pickles of `Data` and `Cache`
}
RENAMED = {
    "replica.datasets.folder": {"Folder": "LruDirectory"},
}
