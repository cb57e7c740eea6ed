"""Reported bugs in MultiPaxos."""
