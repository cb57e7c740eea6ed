"""The file in which a replica keeps the age of revisions across restarts.

It is a hint: without it, revisions count as no older than the replica's start. Its times are wall-clock times, because
no monotonic clock spans a reboot.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from replica.files.atomic_files import write_atomically
from replica.system.platforms import now

NAME: Final = "revision-samples.json"

SAMPLES_MAX: Final = 256
"""More samples are thinned out, which only delays compaction."""


def load_samples(directory: Path) -> list[tuple[float, int]]:
    """Return the saved pairs of time and revision, oldest first, on the clock `now`."""
    try:
        saved = msgspec.json.decode((directory / NAME).read_bytes(), type=list[tuple[float, int]])
    except (OSError, msgspec.DecodeError):
        return []
    monotonic, wall = now(), time.time()
    return [(monotonic - max(0.0, wall - sampled_at), revision) for sampled_at, revision in saved]


def save_samples(directory: Path, samples: Sequence[tuple[float, int]]) -> None:
    """Replace the file, unless the disk is full."""
    offset = time.time() - now()
    kept = [*samples[: -1 : 1 + len(samples) // SAMPLES_MAX], *samples[-1:]]
    content = msgspec.json.encode([(sampled_at + offset, revision) for sampled_at, revision in kept])
    with suppress(OSError):
        write_atomically(directory / NAME, content, durable=False)
