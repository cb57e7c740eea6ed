"""The directories to which MLflow's clients upload a run's files.

Clients always address the run's *artifact URI*, which is derived from its id. Some ids are not unique: a key gives the
same one again after a deletion, and every store has the same native ids. The uploads of such a run are stored in its
*private directory*, which no other run ever has. So are those of a team that may not write outside its own directories.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from synod.metadata.backend import Backend
from synod.metadata.model import RUN_TYPE, Execution
from synod.metadata.model.identifiers import PROXY, is_external_run_id
from synod.metadata.runs.lifecycle.experiments import read_artifact_uri
from synod.metadata.runs.lifecycle.records import KEY_TAG
from synod.metadata.storage.file_paths import STORES, hash_path


class RunDirectory(NamedTuple):
    """The directory that a run's artifact URI names."""

    uri: str
    is_exclusive: bool
    """No other run can have it."""
    is_layer: bool
    """Files in it that have no artifact belong to the run's tree. With a key, they may be those of a deleted run."""


async def read_run_directory(
    backend: Backend, run: Execution, revision: int, convert: Callable[[str], str] = str
) -> RunDirectory:
    """Return the directory of a run's artifact URI, after ``convert`` has been applied to that."""
    db, tag = backend.db, backend.keys.tag(run.id, KEY_TAG)
    if db.has_read(tag, revision):  # as in every upload, which this saves two tasks
        uri, key = await read_artifact_uri(backend, run, revision), await db.get_key(tag, revision)
    else:
        uri, key = await asyncio.gather(read_artifact_uri(backend, run, revision), db.get_key(tag, revision))
    uri = convert(uri)
    if not uri.startswith(PROXY) or uri.startswith(f"{PROXY}{STORES}/"):
        return RunDirectory(uri, is_exclusive=True, is_layer=True)
    is_random = key is None and run.type == RUN_TYPE and is_external_run_id(run.external_id or "")
    return RunDirectory(uri, is_exclusive=is_random, is_layer=key is None)


def private_directory(store: str, run: int, generation: int = 0) -> str:
    """Return the path in the root of a run's private directory, given the store's id.

    A later ``generation`` takes the files whose paths in all earlier ones must not be written.
    """
    name = f"{store}/{run}/{generation}" if generation else f"{store}/{run}"
    return f"{STORES}/{store}/{run}/{hash_path(name).decode()}/artifacts"
