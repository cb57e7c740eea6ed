"""Incremental backups of a metadata store with its files, and their restoration into any store.

A snapshot is an export at one revision, and a catalog of the files that its objects need. `repository` stores both and
the files by their digests, `creation` writes a snapshot, and `restoration` copies its files and imports its records.
"""
