"""What the transactions of an upload will probably read, so that it takes few messages. No result depends on it.

A run's first small file takes 7 messages in place of 16, which saves a quarter of its CPU time. The next ones take 2.
"""

from __future__ import annotations

from synod.metadata.backend import Backend
from synod.metadata.model import MODEL_TYPE
from synod.metadata.storage.file_paths import FilePath
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.files import upload_id
from synod.metadata.uploads.manifests import references_prefix, versions_prefix


def file_keys(backend: Backend, path: FilePath) -> list[bytes]:
    """Return the keys that any upload to a path reads."""
    needs_type = path.kind == "mlflow" and backend.types.known_type("artifact", MODEL_TYPE) is None
    return [backend.keys.registration(path), *([backend.keys.type("artifact", MODEL_TYPE)] if needs_type else [])]


def run_keys(backend: Backend, run: int, name: str, uri: str) -> list[bytes]:
    """Return the keys that the upload of a run's file reads besides."""
    return [backend.keys.object(run), backend.keys.external(upload_id(run, name, uri))]


async def prefetch_edges(
    backend: Backend, txn: TransactionBuilder, run: int, path: FilePath, *, with_versions: bool = False
) -> None:
    """Read the contexts of a run, the references to its file and, optionally, its model versions."""
    prefixes = [backend.keys.edges_of(run, EdgeCode.CONTEXTS), await references_prefix(backend, txn, path)]
    if with_versions:
        prefixes.append(await versions_prefix(backend, txn, run))
    await txn.prefetch_prefixes(list(filter(None, prefixes)))
