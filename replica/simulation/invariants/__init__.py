"""Invariant checkers: protocol-specific checks of the messages that replicas send and the records that they persist."""
