"""Accuracy benchmark of table error detection. Run it with ``python -m bench.detection``."""
