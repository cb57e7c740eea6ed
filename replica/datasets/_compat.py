"""Module paths and names of earlier releases; see `replica.aliases`."""

MOVED = {
    "replica.datasets.folder": "replica.datasets.lru_directory",  # named by pickles of `Data` and `Cache`
}
RENAMED = {
    "replica.datasets.folder": {"Folder": "LruDirectory"},
}
