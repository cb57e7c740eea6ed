"""Reported bugs in EPaxos."""
