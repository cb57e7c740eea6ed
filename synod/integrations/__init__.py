"""Adapters for other programs: a storage backend for Optuna, and loggers for Lightning and Transformers."""
