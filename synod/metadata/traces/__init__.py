"""Storage of traces: a summary of each in the store, and its spans in artifact storage.

A span file is written under a new name and made durable, and then one transaction adds it to its trace's record. A
record therefore never names a missing file, and a file that no record names is garbage. A file is removed only after
the transaction that drops it. Every write is idempotent, so none needs an audit record.
"""
