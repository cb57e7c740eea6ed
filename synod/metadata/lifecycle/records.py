"""The records that the pickle of a live run names in this module."""

from synod.metadata.runs.lifecycle.records import Attempt, Begin, DefaultName, Fork, Header, Launch

__all__ = ["Attempt", "Begin", "DefaultName", "Fork", "Header", "Launch"]
