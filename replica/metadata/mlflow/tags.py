"""Tag writes within a larger transaction, with MLflow's rule that deleting a missing tag is an error."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeVar

from replica.metadata.backend import Backend
from replica.metadata.mlflow.errors import not_found
from replica.metadata.objects.tags import decode_tag
from replica.metadata.storage.transaction import TransactionBuilder

V = TypeVar("V")

TRANSACTION_TAGS: Final = 40
"""Tags in one transaction. Each takes up to four operations, and up to 80 kB."""

TRANSACTION_CHARACTERS: Final = 200_000


def split_tags(tags: Mapping[str, V]) -> list[dict[str, V]]:
    """Split tags or parameters into at least one batch, each of which fits a transaction."""
    batches: list[dict[str, V]] = [{}]
    size = 0
    for name, value in tags.items():
        if len(batches[-1]) == TRANSACTION_TAGS or size > TRANSACTION_CHARACTERS:
            batches.append({})
            size = 0
        batches[-1][name] = value
        size += len(str(value))
    return batches


async def write_tags(backend: Backend, txn: TransactionBuilder, identity: int, tags: Mapping[str, str | None]) -> None:
    """Add one of `split_tags` to a transaction; None deletes a tag. Raises `MlflowError`."""
    keys = {} if identity in txn.created else {name: backend.keys.tag(identity, name) for name in tags}
    await txn.prefetch(keys.values())
    for name, value in tags.items():
        before = decode_tag(await txn.get(keys[name])) if keys else None
        if before is None and value is None:
            raise not_found(f"No tag with name: {name[:250]}.")
        if before != value:
            backend.tags.write_tag(txn, identity, name, before, value)
            txn.touched[identity] = None
