"""Benchmark suites: the built-in TOML files and their schema (`config`, `faults`)."""
