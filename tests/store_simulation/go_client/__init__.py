"""A model of etcd's Go client: where it sends calls, which it repeats, and how it keeps watches and leases alive."""

from .client import GoClient
from .watcher import Watcher

__all__ = ["GoClient", "Watcher"]
