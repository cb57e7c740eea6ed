"""The storage layer of the metadata store: key layout, encoding, reads and optimistic transactions."""
