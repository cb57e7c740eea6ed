"""Tools to deploy and operate a cluster: locally, in containers, under systemd or on Kubernetes.

A `Cluster` is a directory that describes a set of replicas. A *deployment driver* (`deploy.drivers`) starts, stops and
pauses them in one kind of environment. This package may import `replica` and `synod`, but never `bench`.
"""

import replica  # noqa: F401 - its import hooks must be in place before any module of this package loads
from deploy.cluster import Cluster, ClusterError
from deploy.configuration.layout import ClusterLayout, ReplicaLayout

__all__ = ["Cluster", "ClusterError", "ClusterLayout", "ReplicaLayout"]
