"""A logger for Lightning."""

from replica.integrations.lightning import SynodLogger

__all__ = ["SynodLogger"]
