"""Synchronous client API: blocking wrappers around the asyncio client."""

from replica.client.store import _rebuild
from replica.client.sync.store import Store

__all__ = ["Store", "_rebuild"]  # pickles of the first release refer to these names here
