"""A temporary local cluster for the metadata benchmarks."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bench.micro.harness import scratch_cluster


@contextmanager
def temporary_cluster(options: argparse.Namespace, node: dict[str, Any] | None = None) -> Iterator[tuple[str, Path]]:
    """Start a cluster in a temporary directory, and yield its endpoints and that directory."""
    with scratch_cluster(options.directory, replicas=options.replicas, node=node) as cluster:
        yield ",".join(cluster.endpoints), cluster.folder.parent
