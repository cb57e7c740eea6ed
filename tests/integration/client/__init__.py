"""Integration tests of the client against real replicas."""
