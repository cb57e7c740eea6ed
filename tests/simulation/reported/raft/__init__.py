"""Reported bugs in Raft."""
