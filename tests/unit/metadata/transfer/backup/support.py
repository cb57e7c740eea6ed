"""Helpers that log and read files."""

import tempfile
from pathlib import Path

from synod.datasets.content import Cache, download

NOTES = "notes 100%#?.txt"


def train(md, name, weights=b"weights", shards=2):
    """Log a run with points, a file, and a model that is a directory."""
    md.define_type("Train", kind="execution")
    with tempfile.TemporaryDirectory() as directory, md.execution("Train", name=name) as run:
        for shard in range(shards):
            Path(directory, f"{shard}.bin").write_bytes(weights + b"%d" % shard)
        for step in range(3):
            run.log(step, {"loss": 1 / (step + 1)})
        run.log_artifact(name.encode(), NOTES)
        run.log_model(directory, "net", aliases="best")
    return run.id


def content_of(artifact):
    """Download an artifact with an empty cache, and return its file, or its first shard."""
    with tempfile.TemporaryDirectory() as cache:
        path = download(artifact.uri, artifact.digest, artifact.custom, cache=Cache(cache))
        return (path / "0.bin" if path.is_dir() else path).read_bytes()


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
