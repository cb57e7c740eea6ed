"""Tools to deploy and operate a cluster: locally, in containers, under systemd or on Kubernetes.

A `Cluster` is a directory that describes a set of replicas. A *deployment driver* (`deploy.drivers`) starts, stops and
pauses them in one kind of environment. This package may import `replica`, but never `bench`.
"""

from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING

import replica  # noqa: F401 - its import hooks must be in place before any module of this package loads
from deploy._compat import MOVED
from deploy.cluster import Cluster, ClusterError
from deploy.configuration.layout import ClusterLayout, ReplicaLayout

__all__ = ["Cluster", "ClusterError", "ClusterLayout", "ReplicaLayout"]

if not TYPE_CHECKING:  # a type checker would accept every misspelled name

    def __getattr__(name: str) -> ModuleType:
        """Return a module by its old name: ``import deploy`` was enough to use ``deploy.members``."""
        if f"deploy.{name}" in MOVED:
            return import_module(f"deploy.{name}")
        raise AttributeError(f"module 'deploy' has no attribute {name!r}")
