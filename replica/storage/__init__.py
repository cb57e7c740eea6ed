"""A replica's durable storage on LMDB: the consensus log with its WAL, the applied state, and snapshots.

It may import `replica.consensus`, `replica.driver` and `replica.kv`, never the node or the transport. Importing the
package itself loads nothing, so the simulator can use its pure modules without LMDB.
"""
