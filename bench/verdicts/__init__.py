"""Correctness checks for benchmark runs: `linearizability`, replica `agreement`, and their `summary`."""
