"""Durability of a running replica's state: its open storage, checkpoints, snapshots and background scans.

Taking a snapshot, installing one and changing the epoch are *transitions*. They run one at a time, under
`Snapshotter.lock`, and follow one pattern. The slow part runs on a worker thread while the main loop continues. Then
the loop is paused, the new snapshot manifest is committed to the log, and the protocol driver is switched to it. That
commit is atomic: a crash leaves either the old manifest or the new one.
"""
