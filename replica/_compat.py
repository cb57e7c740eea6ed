"""Module paths that earlier releases documented. See `replica.aliases`."""

MOVED = {
    "replica.addresses": "replica.text.addresses",
    "replica.atomic_files": "replica.files.atomic_files",
    "replica.file_locks": "replica.files.file_locks",
    "replica.spreadsheets": "replica.text.spreadsheets",
}
