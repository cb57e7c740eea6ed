"""A storage for Optuna."""

from replica.integrations.optuna import SynodBackend, storage

__all__ = ["SynodBackend", "storage"]
