"""Backup and restore, behind `synod backup` and `synod restore`.

    online      a backup of a running store, with or without a quorum
    streams     the client of `Admin.Backup`
    offline     a backup of a stopped replica's data directory
    summary     writing the pages, and what to report about a backup
    retention   the names of scheduled backups, and the removal of old ones
    restore     one replica's data directory from a backup

`replica.storage.snapshots.backup` is the file format. `synod.complete_backup` adds the files of the metadata stores.
"""
