"""Coordination primitives built on the store: leases, locks and leader elections."""
