"""One revision of a store as MLflow's entities, read with blocking calls."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple, TypeAlias, TypeVar

from replica.client import AsyncStore
from replica.files.scratch_files import scratch_directory
from synod.filestore.sources import Source
from synod.metadata.assets.models import is_registered
from synod.metadata.assets.stored_files import list_stored_files
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Run
from synod.metadata.mlflow.api.models.entities import LoggedModel, ModelVersion, RegisteredModel
from synod.metadata.mlflow.exporter.allowed_files import AddressRefused, AllowedFiles
from synod.metadata.mlflow.exporter.imports import ImportReader
from synod.metadata.mlflow.importer.copies.limits import fingerprint
from synod.metadata.mlflow.importer.copies.recognition import identify_store
from synod.metadata.model import (
    DATASET_REFERENCE_TYPE,
    EXPERIMENT,
    FILE_TYPE,
    LOGGED_MODEL_TYPE,
    MODEL_TYPE,
    PURGED,
    REGISTERED_MODEL_TYPE,
    AnyObject,
    Artifact,
    Context,
    Execution,
    Point,
    is_deleted,
)
from synod.metadata.model.errors import NotFound
from synod.metadata.runs.attempts.records import read_attempts
from synod.metadata.runs.attempts.selections import read_shared
from synod.metadata.runs.lifecycle.belongings import TREATMENTS, Belonging, BelongingsReader, logged_model_uris
from synod.metadata.runs.lifecycle.experiments import read_experiments_of_all
from synod.metadata.storage.addresses import root_uri
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.id_scan import distinct_ids
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.sync import Metadata
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.artifacts.tree_downloads import TreeSelection, TreeSelector, list_selection

R = TypeVar("R")

Files: TypeAlias = Artifact | TreeSelection


class Inventory(NamedTuple):
    """The objects to copy, and the number of all others by their description."""

    experiments: list[Context]
    runs: list[Execution]
    logged_models: list[Artifact]
    others: Counter[str]


class SourceVersion(NamedTuple):
    """A version with its metrics, MLflow's view of it, and the logged model that has the same files, if any."""

    artifact: Artifact
    entity: ModelVersion
    logged_model: int | None


def uid_of(obj: AnyObject) -> str:
    """Return what identifies an object on the server. Stores share ids and keys recur, so it has the creation time."""
    return f"{obj.external_id or obj.id}-{obj.create_time_ms}"


def fingerprint_files(files: Files) -> str:
    """Return a hash that changes when a file is added or replaced."""
    logged, unrecorded = ([files], []) if isinstance(files, Artifact) else (files.logged, sorted(files.unrecorded))
    return fingerprint([(each.name, each.digest or each.revision) for each in logged], unrecorded)


class SourceStore:
    """Reads what an export copies. ``include`` are further directories whose files may be exported."""

    def __init__(self, metadata: Metadata, at: int | None, artifacts: str | None, include: Sequence[str] = ()) -> None:
        self.metadata = metadata
        self._allowed: AllowedFiles | None = None
        """None without authentication: every writer can then read what the exporter can."""
        self._refusals: list[str] = []
        self._holders: dict[str, int] = {}
        """The logged models of the inventory, by URI."""

        async def open_store(store: AsyncStore) -> None:
            inner = metadata._inner(store)
            self._backend = inner.backend
            root, self._options = await inner.backend.db.artifact_root.locate(artifacts, None)
            self._mlflow = MlflowStore(inner, root)
            self.revision = await (inner.backend.db.at(at) if at else self._mlflow.reader.revision())
            self._belongings, self._imports = (
                BelongingsReader(inner.backend),
                ImportReader(inner.backend, self.revision),
            )
            self._trees = TreeSelector(inner, self.revision, root, self._options)
            if (await store.auth.whoami()).required:
                included = [root_uri(location) for location in include]
                self._allowed = AllowedFiles(inner.backend.db, RootAccess(root, self._options), included)
                self._trees.may_list = self._may_list

        metadata.store.call(open_store)

    def _call(self, read: Callable[[], Awaitable[R]]) -> R:
        return self.metadata.store.call(lambda _: read())

    def imports(self, read: Callable[..., Awaitable[R]], *arguments: object) -> R:
        """Call a method of `ImportReader`."""
        return self._call(lambda: read(self._imports, *arguments))

    def identify(self) -> str:
        """Return the name by which the store marks its copies."""
        return self._call(lambda: identify_store(self._mlflow.metadata, self.revision))

    def inventory(self) -> Inventory:
        """List the objects, except those that are copied with a run or a model."""
        return self._call(self._read_inventory)

    async def _read_inventory(self) -> Inventory:
        db, found = self._backend.db, Inventory([], [], [], Counter())
        for typedef in await self._backend.types.types(at=self.revision):
            if typedef.name in {FILE_TYPE, DATASET_REFERENCE_TYPE, MODEL_TYPE, REGISTERED_MODEL_TYPE}:
                continue
            async for page in db.scan(*db.keys.objects_of(typedef.number), self.revision):
                for obj in map(decode_object, page):
                    if is_deleted(obj) or await self._is_trashed_model(obj):
                        found.others[f"{obj.type} in the trash"] += 1
                    elif isinstance(obj, Execution):
                        found.runs.append(obj)
                    elif isinstance(obj, Context) and obj.type == EXPERIMENT:
                        found.experiments.append(obj)
                    elif isinstance(obj, Artifact) and obj.type == LOGGED_MODEL_TYPE:
                        found.logged_models.append(obj)
                    else:
                        found.others[f"{obj.type}, for which MLflow has no equivalent"] += 1
        async for _ in distinct_ids(db, db.keys.traces):
            found.others[TREATMENTS["export"][Belonging.TRACES]] += 1
        found.logged_models.sort(key=lambda each: each.create_time_ms)  # runs:/RUN/NAME means the newest of that name
        for model in found.logged_models:
            self._holders[model.uri.rstrip("/")] = model.id
        return found

    async def _is_trashed_model(self, obj: AnyObject) -> bool:
        """Return True for a logged model that went to the trash with its experiment, unless a version needs it."""
        if not isinstance(obj, Artifact) or obj.type != LOGGED_MODEL_TYPE:
            return False
        if not await self._mlflow.logged_models.is_in_trash(obj, self.revision):
            return False
        dependants = await self._backend.reader.neighbours(obj, EdgeCode.DEPENDENTS, self.revision, Artifact)
        is_used = any(each.state != PURGED for each in dependants)
        return not (is_used or await self._belongings.versions_of(obj, self.revision))

    def experiments_of(self, obj: AnyObject) -> list[Context]:
        """Return an object's experiments, oldest first."""
        return self._call(lambda: read_experiments_of_all(self._backend, [obj.id], self.revision))[obj.id]

    def run(self, run: Execution) -> Run:
        """Return a run as Synod's own MLflow API shows it."""
        return self._call(lambda: self._mlflow.reader.read([run.id], self.revision))[run.id]

    def count_attempts(self, run: Execution) -> int:
        """Return the number of a run's recorded attempts."""
        return len(self._call(lambda: read_attempts(self._backend, run.id, self.revision)))

    def shared_curves(self, run: Execution) -> dict[str, list[Point]]:
        """Return the beginning that a fork shares with its source, or has kept of it."""
        return self._call(lambda: read_shared(self._backend, run.id, None, self.revision))

    def point_bytes(self, run: Execution) -> int:
        """Return the stored size of a run's points, which a new point changes even if it is not the last one."""
        return self._call(lambda: self._backend.point_space.size(run.id, self.revision))

    def logged_model(self, model: Artifact) -> LoggedModel:
        """Return a logged model with its parameters and points."""
        return self._call(lambda: self._mlflow.logged_models.describe([model], self.revision))[0]

    def models(self) -> list[RegisteredModel]:
        """Return the registered models and prompts."""
        assets = list(filter(is_registered, self.metadata.assets(at=self.revision)))

        async def read() -> list[RegisteredModel]:
            heads = await self._backend.models.heads(assets, self.revision)
            return [await self._mlflow.registry.reader.describe_model(head, self.revision) for head in heads]

        return self._call(read)

    def context_of(self, model: RegisteredModel) -> int:
        """Return the id of the context of a registered model, or 0 if it has none."""
        asset = self.metadata.asset(model.name, at=self.revision)
        (head,) = self._call(lambda: self._backend.models.heads([asset], self.revision))
        return head.context.id if head.context else 0

    def versions(self, name: str) -> list[SourceVersion]:
        """Return a model's versions, oldest first. A protected one has the files that were pinned."""
        revision = self.revision
        versions = self.metadata.model_versions(name, order_by="version", at=revision)

        async def read() -> list[SourceVersion]:
            entities = await self._mlflow.registry.reader.describe_versions(
                [(name, each) for each in versions], revision
            )
            found = []
            for version, entity in zip(versions, entities, strict=True):
                uris = logged_model_uris(version.uri, version.custom)  # the first is that of exactly its files
                found.append(SourceVersion(version, entity, self._holders.get(uris[0]) if uris else None))
            return found

        return self._call(read)

    def files_of(self, obj: Execution | Artifact) -> Files | None:
        """Return the files of a run or a model, if it has any."""
        if isinstance(obj, Artifact):
            return self._call(lambda: self._trees.of_artifact(obj)) if obj.uri else None
        with suppress(NotFound):
            return self._call(lambda: self._trees.of_run(obj, "."))
        return None

    def take_refusals(self) -> list[str]:
        """Return why `files_of` has left out directories since the last call."""
        refusals, self._refusals = self._refusals, []
        return refusals

    async def _may_list(self, directory: Source) -> bool:
        assert self._allowed is not None
        try:
            await self._allowed.require_directory(directory)
        except AddressRefused as error:
            self._refusals.append(str(error))
            return False
        return True

    def allowed_part(self, files: Files) -> tuple[Files | None, list[str]]:
        """Return those of some files that the store may read, and why it may not read others. Raises `ContentError`."""
        if (allowed := self._allowed) is None:
            return files, []
        if isinstance(files, Artifact):
            return self._call(lambda: allowed.check_artifact(files)), []
        selection, problems = self._call(lambda: allowed.check_selection(files))
        return selection if selection.logged or selection.unrecorded else None, problems

    def file_names(self, files: Files) -> list[str]:
        """Return the paths of files without downloading them. Raises `ContentError`."""
        if isinstance(files, Artifact):
            return [each.name for each in list_stored_files(files, self._options)]
        return list(list_selection(files, self._options)[0])

    @contextmanager
    def downloaded(self, files: Files) -> Iterator[str]:
        """Yield a temporary directory with verified copies of files. Raises `ContentError`."""
        with scratch_directory(prefix="synod-export-") as scratch:
            fetch_files(files, scratch, self._options)
            yield str(scratch)
