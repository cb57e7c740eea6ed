"""Writes of any number of tags, together with another change of their owner."""

from __future__ import annotations

from collections.abc import Mapping

from replica.metadata.backend import Backend
from replica.metadata.mlflow.tags import split_tags, write_tags
from replica.metadata.storage.transaction import TransactionBuilder


async def write_first_tags(
    backend: Backend, txn: TransactionBuilder, identity: int, tags: Mapping[str, str | None]
) -> None:
    """Add as many tag changes to a transaction as fit. In the registry, removing a missing tag is no error."""
    changes = {
        name: value
        for name, value in split_tags(tags)[0].items()
        if value is not None or await txn.get(backend.keys.tag(identity, name)) is not None
    }
    await write_tags(backend, txn, identity, changes)


async def write_other_tags(backend: Backend, identity: int, tags: Mapping[str, str | None]) -> None:
    """Write the tags that `write_first_tags` left, after its transaction has committed."""
    for batch in split_tags(tags)[1:]:
        await backend.tags.tag(identity, batch)
