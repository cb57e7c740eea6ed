"""The classes that the pickle of a fetched run names in this module."""

from synod.metadata.api.connection import Connection
from synod.metadata.api.logged_run import LoggedRun

__all__ = ["Connection", "LoggedRun"]
