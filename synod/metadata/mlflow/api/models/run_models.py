"""The model that ``runs:/RUN/NAME`` names, where MLflow's client cannot find it by itself.

The client looks among the run's files, and among the logged models of the run's home. It thus misses a version from the
native `log_model`, and a logged model in another experiment, such as one that release 0.10.0 put in ``default``.
"""

from __future__ import annotations

from typing import NamedTuple

from replica.text.asset_names import split_name
from synod.metadata.assets.file_tree import is_within, overlap, relative_name
from synod.metadata.assets.ordering import sort_outputs
from synod.metadata.backend import Backend
from synod.metadata.model import (
    ARCHIVED,
    DETAILS_PROPERTY,
    FILE_TYPE,
    LOGGED_MODEL_TYPE,
    MODEL_TYPE,
    PUBLISHED,
    Artifact,
    is_deleted,
)
from synod.metadata.model.homes import choose_home
from synod.metadata.runs.lifecycle.experiments import read_experiments_of_all
from synod.metadata.storage.keys import EdgeCode, type_prefix


class RunModel(NamedTuple):
    """A version or a logged model, and a path in it."""

    artifact: Artifact
    name: str
    inner: str


async def find_run_model(backend: Backend, run: int, path: str, revision: int) -> RunModel | None:
    """Return the run's last model with whose name a path begins, unless the client finds one by itself."""
    name, _, inner = path.partition("/")
    logged = [each for each in await _read_outputs(backend, run, LOGGED_MODEL_TYPE, revision) if each.name == name]
    if logged:
        experiments = await read_experiments_of_all(backend, [run, *(each.id for each in logged)], revision)
        home = choose_home(experiments[run])
        if any(home in experiments[each.id] for each in logged):
            return None
        return RunModel(sort_outputs(logged)[-1], name, inner)
    for version in reversed(sort_outputs(await _read_outputs(backend, run, MODEL_TYPE, revision))):
        name = split_name(version.name or "").asset  # a native name may contain slashes
        is_native = DETAILS_PROPERTY not in version.custom and version.state in {PUBLISHED, ARCHIVED}
        if is_native and name and is_within(path, name):
            return RunModel(version, name, relative_name(path, name))
    return None


async def has_files_at(backend: Backend, run: int, path: str, revision: int) -> bool:
    """Return True if a run has logged a file or a directory at, above or below a path."""
    return any(overlap(path, each.name or "") for each in await _read_outputs(backend, run, FILE_TYPE, revision))


async def _read_outputs(backend: Backend, run: int, type_name: str, revision: int) -> list[Artifact]:
    if (typedef := await backend.types.find_type("artifact", type_name, revision)) is None:
        return []
    ids = await backend.db.read_ids(type_prefix(backend.keys.edges_of(run, EdgeCode.OUTPUTS), typedef.number), revision)
    return [each for each in await backend.assets.artifacts(ids, revision) if each.uri and not is_deleted(each)]
