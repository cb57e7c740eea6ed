"""Describes a file, a directory or a frame that a run has read, by the digest that publishing it would give."""

from __future__ import annotations

import hashlib
import io
import json
import os
from collections.abc import Mapping
from typing import Any

from replica.extras import extra
from synod.filestore.errors import ContentError
from synod.metadata.model.arguments import storable_text
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.input_records import DIGESTED_PREFIX
from synod.metadata.tracking.spooling.records import DataReference


def is_data(given: object) -> bool:
    """Return True for a path or a frame. Text is a name."""
    is_frame = isinstance(given, Mapping) or hasattr(given, "iloc") or hasattr(given, "__arrow_c_stream__")
    return is_frame or isinstance(given, os.PathLike)


def describe_data(data: Any, role: str) -> DataReference:
    """Read the data, and copy none of it. A frame is named after its role. Raises `InvalidValue`."""
    try:
        if not isinstance(data, os.PathLike):
            return DataReference(role or "frame", _digest_frame(data))
        path = os.path.abspath(data)
        return DataReference(storable_text(os.path.basename(path) or path), _digest_path(path), storable_text(path))
    except (ContentError, OSError) as error:
        raise InvalidValue(f"the input was not recorded: {error}") from None


def reference_fields(reference: DataReference) -> dict[str, Any]:
    """Return the fields of the artifact that all runs with this input share, in the form that MLflow's API reads."""
    identity = hashlib.sha256(json.dumps([reference.name, reference.digest, reference.path]).encode()).hexdigest()
    custom = {"source_type": "code", "source": json.dumps({"tags": {}})}
    if reference.path:
        custom = {"source_type": "local", "source": json.dumps({"uri": reference.path}), "path": reference.path}
    return {
        "name": reference.name,
        "external_id": DIGESTED_PREFIX + identity[:32],
        "digest": reference.digest,
        "custom": custom,
    }


def _digest_path(path: str) -> str:
    from synod.filestore.digests import digest_file
    from synod.filestore.files import combined_digest
    from synod.filestore.listing import list_files
    from synod.filestore.sources import Source, absolute_uri

    source = Source(absolute_uri(path, directory=os.path.isdir(path)))
    if not os.path.isdir(path):
        return digest_file(source, "data", content_defined=False).digest
    names = list_files(source, hidden=False).names
    return combined_digest(digest_file(source.child(name), name, content_defined=False) for name in names)


class _HashingSink(io.RawIOBase):
    def __init__(self) -> None:
        self.hash = hashlib.sha256()

    def writable(self) -> bool:
        return True

    def write(self, content: Any) -> int:
        self.hash.update(content)
        return memoryview(content).nbytes


def _digest_frame(frame: Any) -> str:
    with extra("data", "numpy", "pyarrow"):
        from synod.datasets.content.publishing.publisher import write_parquet
        from synod.datasets.content.tables.frames import for_parquet, to_arrow_table

    write_parquet(for_parquet(to_arrow_table(frame)), sink := _HashingSink())
    return f"sha256:{sink.hash.hexdigest()}"
