"""What belongs to a run and to a model version, and what each operation on the owner does with it.

Most belongings hang on their owner by an edge or a key prefix. Three do not, because MLflow's clients name the owner
only in a field: a run's traces, some of its logged models, and the logged model of some versions. The rules for those
are here, and nowhere else. A fork, an input and a trace that was merely linked to a run belong to no run.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from enum import Enum
from typing import Any, Final, Literal, TypeAlias

from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.backend import Backend
from synod.metadata.model import (
    DETAILS_PROPERTY,
    FILE_TYPE,
    LOGGED_MODEL_TYPE,
    MODEL_TYPE,
    Artifact,
    Execution,
    detail_of,
)
from synod.metadata.storage.batching import batched
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.id_scan import distinct_ids
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.traces.model import SOURCE_RUN, TraceRecord
from synod.metadata.traces.records import OVERFLOW, PAGE_RECORDS, TraceTable, term


class Belonging(Enum):
    """The kinds of belongings. A version has only a logged model and files."""

    CHILDREN = "child runs"
    ATTEMPTS = "attempts"
    SHARED_CURVES = "shared curves"
    TRACES = "traces"
    LOGGED_MODELS = "logged models"
    VERSIONS = "versions"
    MEDIA = "media"
    FILES = "files"


Operation: TypeAlias = Literal["move", "copy", "delete", "gc", "backup", "export"]

TAKES: Final = ""

TREATMENTS: Final[Mapping[Operation, Mapping[Belonging, str]]] = {
    "move": {
        Belonging.CHILDREN: TAKES,  # those in an experiment that the run leaves
        Belonging.ATTEMPTS: TAKES,
        Belonging.SHARED_CURVES: TAKES,
        Belonging.TRACES: TAKES,
        Belonging.LOGGED_MODELS: TAKES,
        Belonging.VERSIONS: TAKES,
        Belonging.MEDIA: TAKES,
        Belonging.FILES: TAKES,
    },
    "copy": {  # of a version to another model. It shares what it takes, and keeps that from deletion
        Belonging.CHILDREN: "they are the run's",
        Belonging.ATTEMPTS: "they are the run's",
        Belonging.SHARED_CURVES: "they are the run's",
        Belonging.TRACES: "they are the run's",
        Belonging.LOGGED_MODELS: TAKES,
        Belonging.VERSIONS: "the original can be deleted without its copy",
        Belonging.MEDIA: "they are the run's",
        Belonging.FILES: TAKES,
    },
    "delete": {
        Belonging.CHILDREN: TAKES,  # with cascade=True, unless they were moved away; otherwise they forbid it, or stay
        Belonging.ATTEMPTS: TAKES,
        Belonging.SHARED_CURVES: TAKES,  # the run's forks first get a copy of theirs
        Belonging.TRACES: "as in MLflow, they go only with their experiment",
        Belonging.LOGGED_MODELS: TAKES,  # unless a version that stays has them
        Belonging.VERSIONS: TAKES,
        Belonging.MEDIA: TAKES,
        Belonging.FILES: TAKES,
    },
    "gc": {  # of a run in the trash
        Belonging.CHILDREN: "each has a mark of its own",
        Belonging.ATTEMPTS: TAKES,
        Belonging.SHARED_CURVES: TAKES,
        Belonging.TRACES: "as in MLflow, they go only with their experiment",
        Belonging.LOGGED_MODELS: "they go with their own mark or their experiment, once no version has them",
        Belonging.VERSIONS: "they may be in production",
        Belonging.MEDIA: TAKES,
        Belonging.FILES: TAKES,
    },
    "backup": {  # saves everything. This is what the restore of one run brings back, or reports
        Belonging.CHILDREN: TAKES,
        Belonging.ATTEMPTS: TAKES,
        Belonging.SHARED_CURVES: "beginnings of forks, which come back with their source runs",  # or as the fork's copy
        Belonging.TRACES: TAKES,
        Belonging.LOGGED_MODELS: TAKES,
        Belonging.VERSIONS: TAKES,
        Belonging.MEDIA: TAKES,
        Belonging.FILES: TAKES,
    },
    "export": {  # to MLflow. Its report gives these reasons
        Belonging.CHILDREN: TAKES,
        Belonging.ATTEMPTS: "its attempts, and the points that a resume has hidden",
        Belonging.SHARED_CURVES: TAKES,
        Belonging.TRACES: "the traces of an experiment",
        Belonging.LOGGED_MODELS: TAKES,
        Belonging.VERSIONS: TAKES,
        Belonging.MEDIA: TAKES,
        Belonging.FILES: TAKES,
    },
}
"""For each operation and kind, `TAKES`, or why it leaves that kind. A test performs every entry."""

_OUTPUT_KINDS: Final = {
    FILE_TYPE: Belonging.FILES,
    MODEL_TYPE: Belonging.VERSIONS,
    LOGGED_MODEL_TYPE: Belonging.LOGGED_MODELS,
}


def takes(operation: Operation, kind: Belonging | None) -> bool:
    """Return True if an operation applies to a kind of belonging together with its owner."""
    return kind is not None and TREATMENTS[operation][kind] == TAKES


def classify_output(type_name: str, name: str | None) -> Belonging | None:
    """Return the kind of a run's output, or None for a declared one, such as a data set, which is independent."""
    if type_name == FILE_TYPE and parse_media_name(name or ""):
        return Belonging.MEDIA
    return _OUTPUT_KINDS.get(type_name)


def run_of_trace(metadata: Mapping[str, str]) -> str:
    """Return MLflow's id of the run inside which a trace was recorded, or an empty string."""
    return metadata.get(SOURCE_RUN, "")


def run_of_logged_model(custom: Mapping[str, Any]) -> str:
    """Return MLflow's id of the run that a logged model names as its source, or an empty string."""
    return detail_of(custom, "source_run_id")


def logged_model_uris(uri: str, custom: Mapping[str, Any]) -> list[str]:
    """Return the URIs, without a final slash, at which a logged model would hold a version's files.

    Such a model belongs to the version even without an edge, because ``MLmodel`` names it. A version lacks the edge if
    it was registered as ``runs:/RUN/NAME``, or if MLflow or a release up to 0.9.0 has copied it.
    """
    parts = uri.rstrip("/").split("/") if DETAILS_PROPERTY in custom else []
    return ["/".join(parts[:end]) for end in range(len(parts), 1, -1)]


async def read_children(
    backend: Backend, runs: Sequence[int], experiments: Collection[int], revision: int
) -> list[int]:
    """Return the descendants of runs that are in one of the experiments, each after its parent."""
    found: list[int] = []
    level, visited = list(runs), set(runs)
    while level:
        children = await backend.reader.neighbour_ids(level, EdgeCode.CHILD_RUNS, revision)
        level = [child for own in children.values() for child in own if child not in visited]
        visited.update(level)
        contexts = await backend.reader.neighbour_ids(level, EdgeCode.CONTEXTS, revision)
        found += [child for child in level if any(each in experiments for each in contexts[child])]
    return found


async def read_copied_dependencies(backend: Backend, original: Artifact, revision: int) -> list[int]:
    """Return the dependencies of a version on which its copy depends too."""
    found = await backend.reader.neighbours(original, EdgeCode.DEPENDENCIES, revision, Artifact)
    return [each.id for each in found if takes("copy", classify_output(each.type, each.name))]


class BelongingsReader:
    """Finds the belongings that have no edge. It scans once for each kind, so keep it for one operation only."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db = backend, backend.db
        self._scanning = asyncio.Lock()
        self._models_by_run: dict[str, list[int]] | None = None
        self._versions_by_uri: dict[str, list[int]] | None = None
        self._traced_experiments: list[int] | None = None

    async def artifacts_of(self, run: Execution, revision: int) -> list[Artifact]:
        """Return a run's outputs and logged models. A logged model that several runs output is its source's."""
        async with self._scanning:
            if self._models_by_run is None:
                by_run: dict[str, list[int]] = {}
                async for model in self._scan(LOGGED_MODEL_TYPE, revision):
                    by_run.setdefault(run_of_logged_model(model.custom), []).append(model.id)
                self._models_by_run = by_run
        outputs = await self._db.read_ids(self._db.keys.edges_of(run.id, EdgeCode.OUTPUTS), revision)
        ids = sorted({*outputs, *self._models_by_run.get(run.mlflow_id, ())})
        found = await self._backend.assets.artifacts(ids, revision)
        return [each for each in found if run_of_logged_model(each.custom) in {"", run.mlflow_id}]

    async def versions_of(self, model: Artifact, revision: int) -> list[int]:
        """Return the versions whose files lie in a logged model. Others may have an edge from it."""
        async with self._scanning:
            if self._versions_by_uri is None:
                by_uri: dict[str, list[int]] = {}
                async for version in self._scan(MODEL_TYPE, revision):
                    for uri in logged_model_uris(version.uri, version.custom):
                        by_uri.setdefault(uri, []).append(version.id)
                self._versions_by_uri = by_uri
        return self._versions_by_uri.get(model.uri.rstrip("/"), [])

    async def traces_of(self, run: Execution, outside: Collection[int]) -> AsyncIterator[list[TraceRecord]]:
        """Yield pages of the traces that a run owns or is linked to, except those in some experiments."""
        db, table, run_id = self._db, TraceTable(self._db), run.mlflow_id
        async with self._scanning:
            if self._traced_experiments is None:
                self._traced_experiments = [each async for each, _ in distinct_ids(db, db.keys.traces)]
        prefixes = [
            table.keys.entry(experiment, term=each)
            for experiment in self._traced_experiments
            if experiment not in outside
            for each in (term("attribute", "run_id", run_id), OVERFLOW)
        ]
        entries = await db.fetch_prefixes(prefixes, db.newest_revision)
        for page in batched((table.keys.pointer(item.key) for items in entries for item in items), PAGE_RECORDS):
            records = await table.fetch(page, db.newest_revision)
            yield [each for each in records if run_id in {run_of_trace(each.info.metadata), *each.info.runs}]

    async def _scan(self, type_name: str, revision: int) -> AsyncIterator[Artifact]:
        if (typedef := await self._backend.types.find_type("artifact", type_name, revision)) is None:
            return
        async for page in self._db.scan(*self._db.keys.objects_of(typedef.number), revision):
            for artifact in map(decode_object, page):
                assert isinstance(artifact, Artifact)
                yield artifact
