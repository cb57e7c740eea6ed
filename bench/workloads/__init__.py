"""Benchmark workloads: the built-in TOML files, their schema (`config`) and operation generation (`operations`)."""
