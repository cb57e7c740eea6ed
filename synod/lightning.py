"""A logger for Lightning."""

from synod.integrations.lightning import SynodLogger

__all__ = ["SynodLogger"]
