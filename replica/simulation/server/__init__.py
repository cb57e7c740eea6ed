"""Simulated replica: a host and the process that runs the protocol driver and the state machine on it."""
