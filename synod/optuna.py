"""A storage for Optuna."""

from synod.integrations.optuna import SynodBackend, storage

__all__ = ["SynodBackend", "storage"]
