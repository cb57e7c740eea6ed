"""What a run's page says of its attempts and forks. For a run that has neither, this takes two small reads."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

import msgspec

from synod.metadata import AsyncMetadata, Execution, ForkSource, TypeDef
from synod.metadata.runs.attempts.forks import SOURCE_TAG
from synod.metadata.runs.attempts.records import StoredAttempt, read_attempts, with_creator


class RunRelatives(msgspec.Struct, frozen=True):
    """A run's attempts, the run that it was forked from, and its own forks."""

    attempts: Sequence[StoredAttempt] = ()
    source: ForkSource | None = None
    forks: Sequence[Execution] = ()


async def read_relatives(
    metadata: AsyncMetadata, run: Execution, tags: Mapping[str, str], types: Sequence[TypeDef], revision: int
) -> RunRelatives:
    """Read them without the hidden points, since a live page does so every second."""
    numbers = [each.number for each in types if each.kind == "execution"]
    prefixes = [metadata.keys.tagged_with(number, SOURCE_TAG, run.mlflow_id) for number in numbers]
    attempts, links = await asyncio.gather(
        read_attempts(metadata.backend, run.id, revision), metadata.backend.db.fetch_prefixes(prefixes, revision)
    )
    return RunRelatives(
        with_creator(attempts, run.create_time_ms),
        await metadata.fork_source(run.id, at=revision) if SOURCE_TAG in tags else None,
        await metadata.forks(run.id, at=revision) if any(links) else (),
    )
