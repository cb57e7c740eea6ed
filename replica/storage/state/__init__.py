"""The applied state on LMDB: checksummed, not synced, and rebuilt from the snapshot and the log when necessary."""
