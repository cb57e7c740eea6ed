"""Module paths that earlier releases documented. See `replica.aliases`."""

MOVED = {
    "replica.addresses": "replica.text.addresses",
    "replica.atomic_files": "replica.files.atomic_files",
    "replica.file_locks": "replica.files.file_locks",
    "replica.spreadsheets": "replica.text.spreadsheets",
    # Whole packages. Their loggers keep the old names, and `_stubs` has the old paths for type checkers.
    "replica.backup.complete": "synod.complete_backup",
    "replica.cli": "synod.cli",
    "replica.console": "synod.console",
    "replica.datasets": "synod.datasets",
    "replica.integrations": "synod.integrations",
    "replica.metadata": "synod.metadata",
}
