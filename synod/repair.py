"""Repair of the errors in a table."""

from replica.datasets.repair import repair

__all__ = ["repair"]
