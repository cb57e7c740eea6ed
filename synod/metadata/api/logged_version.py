"""`LoggedVersion`, a version of a model or a data set that can reach its store."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import msgspec

from synod.metadata.api.connection import Connection, on_backend
from synod.metadata.api.run_names import find_files
from synod.metadata.metrics.names import flatten_metric
from synod.metadata.model import DESCRIPTION_TAG, Artifact, Execution, asset_name_of, is_model_version, now_ms
from synod.metadata.model.arguments import as_dict
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.sync import Metadata
from synod.metadata.tracking.artifacts.files import fetch_files

if TYPE_CHECKING:
    from synod.datasets.content import Data
    from synod.metadata.api.logged_run import LoggedRun


class LoggedVersion(Artifact, frozen=True, kw_only=True, dict=True, eq=False):
    """A version of a model or a data set, from `get_version`, `versions`, `publish`, or a run.

    It is an `Artifact`, whose fields, such as ``name``, ``version``, ``step``, ``metrics`` and ``digest``, are as of
    the call that returned it. The members below read the store.
    """

    @classmethod
    def _of(cls, artifact: Artifact, connection: Connection, storage_options: Mapping[str, Any] | None = None) -> Self:
        version = cls(**msgspec.structs.asdict(artifact))
        vars(version).update(connection=connection, storage_options=storage_options)
        return version

    @property
    def _connection(self) -> Connection:
        connection: Connection = vars(self)["connection"]
        return connection

    @property
    def _storage_options(self) -> Mapping[str, Any] | None:
        return vars(self).get("storage_options")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Artifact) and msgspec.structs.astuple(self) == msgspec.structs.astuple(other)

    def __hash__(self) -> int:
        return hash(self.id)

    def __reduce__(self) -> tuple[Any, ...]:
        """A pickle holds no credentials. The process that loads it uses its own."""
        return _rebuild, (Artifact(**msgspec.structs.asdict(self)), self._connection.url, self._connection.prefix)

    def __copy__(self) -> Self:
        return self._of(self, self._connection, self._storage_options)

    @property
    def run(self) -> LoggedRun | None:
        """The run that has logged or published it; None if there was none, or that is permanently deleted."""
        from synod.metadata.api.logged_run import LoggedRun  # a run has versions too

        def read(metadata: Metadata) -> list[Execution]:
            return on_backend(metadata, lambda each: each.reader.neighbours(self, EdgeCode.PRODUCERS, None, Execution))

        producers = self._connection.call(read)
        return LoggedRun(self._connection, producers[0], None, self._storage_options) if producers else None

    @property
    def aliases(self) -> list[str]:
        """The aliases that point at it, such as ``["production"]``."""

        def read(metadata: Metadata) -> dict[str, int]:
            revision = metadata.revision()
            return on_backend(metadata, lambda each: each.aliases.words_at(asset_name_of(self), [self.id], revision))

        return list(self._connection.call(read))

    @property
    def tags(self) -> dict[str, str]:
        """Its tags."""
        return self._connection.call(lambda metadata: metadata.tags(self.id))

    @property
    def description(self) -> str:
        """Its description, as in the console and in MLflow's API; empty if it has none."""
        return self.tags.get(DESCRIPTION_TAG, "")

    def set_tags(self, tags: Mapping[str, str | None]) -> None:
        """Set tags of the version; None removes one."""
        self._connection.call(lambda metadata: metadata.tag(self.id, tags))

    def set_description(self, text: str) -> None:
        """Replace the description."""
        self.set_tags({DESCRIPTION_TAG: text or None})

    def log_metrics(self, metrics: Mapping[str, Any]) -> None:
        """Score a model's version. A value replaces that of the same name, also in this object's ``metrics``.

        Raises:
            InvalidValue: a value is no number, or this is no version of a model; nothing was added.

        Examples:
            >>> synod.get_version("classifier@1").log_metrics({"test_acc": 0.9})
            >>> synod.get_version("classifier@1").metrics
            {'loss': 1.0, 'test_acc': 0.9}
        """
        values = [pair for each in as_dict(metrics, "metrics").items() for pair in flatten_metric(*each)]

        def score(metadata: Metadata) -> Artifact:
            if not is_model_version(metadata.get(self.id)):
                raise InvalidValue(f"{self.label} is purged, or no version of a model, so it takes no scores")
            # The point with the highest step counts, whatever the clocks of those who score it say.
            steps = {name: each.step + 1 for name, each in metadata.summaries([self.id])[self.id].items()}
            metadata.log_metrics(self.id, {name: [(steps.get(name, 0), value, now_ms())] for name, value in values})
            return metadata.resolve(str(self.id))

        current = self._connection.call(score)
        for field in ("metrics", "metric_origins", "metric_datasets"):
            msgspec.structs.force_setattr(self, field, getattr(current, field))

    def download(self, *, target: str | os.PathLike[str] | None = None) -> Path:
        """Download its files, and return their local path. See `synod.download`."""
        files, options = self._connection.call(lambda md: find_files(md, self.id, None, self._storage_options))
        return fetch_files(files, target, options)

    def open(self) -> Data:
        """Open a data set's files and the table in them: ``version.open().to_pandas()``. Nothing is read yet."""
        return self._connection.call(lambda metadata: metadata.open(self.id, storage_options=self._storage_options))


def _rebuild(artifact: Artifact, url: str, prefix: str) -> LoggedVersion:
    return LoggedVersion._of(artifact, Connection.to(url, prefix))
