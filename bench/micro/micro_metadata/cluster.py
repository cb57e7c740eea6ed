"""A temporary local cluster for the metadata benchmarks."""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from deploy import Cluster


@contextmanager
def temporary_cluster(options: argparse.Namespace, node: dict[str, Any] | None = None) -> Iterator[tuple[str, Path]]:
    """Start a cluster in a temporary directory, and yield its endpoints and that directory."""
    with tempfile.TemporaryDirectory(prefix="synod-metadata-", dir=options.directory) as directory:
        cluster = Cluster.create(Path(directory) / "cluster", replicas=options.replicas, base_port=0, node=node)
        try:
            cluster.up()
            yield ",".join(cluster.endpoints), Path(directory)
        finally:
            cluster.down(timeout_s=5.0)
