"""Integration tests: real replicas and clients on loopback, in this process or as subprocesses."""
