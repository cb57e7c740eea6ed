"""The MLflow server of an export: its client, the tags that mark copies, and the handling of what it refuses."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from typing import Any, Final, TypeVar

import mlflow
from mlflow.entities import ViewType
from mlflow.exceptions import MlflowException
from requests import HTTPError

from synod.filestore.errors import ContentError
from synod.metadata.mlflow.api.entities import Pair
from synod.metadata.mlflow.exporter import retries
from synod.metadata.mlflow.exporter.imports import ImportedFields
from synod.metadata.mlflow.exporter.recorder import Recorder
from synod.metadata.mlflow.exporter.report import ExportReport
from synod.metadata.mlflow.importer.baselines import hash_experiment
from synod.metadata.mlflow.importer.copies.limits import Collation, Note, fit_pairs, fold
from synod.metadata.mlflow.importer.copies.marks import OWN_TAGS, STORE_TAG, UID_TAG
from synod.metadata.storage.batching import batched

DATA_TAG: Final = OWN_TAGS + "data"
FILES_TAG: Final = OWN_TAGS + "files"
"""The fingerprints of what was last copied whole."""

IS_COPY: Final = f"tags.`{UID_TAG}` != 'none'"
"""A filter for what has that tag."""

POINTS_PER_BATCH: Final = 1000
EXPERIMENTS_PER_SEARCH: Final = 500
IDS_PER_SEARCH: Final = 200

_ID: Final = re.compile(r"(m-)?[0-9a-f]{32}")

R = TypeVar("R")
T = TypeVar("T")


class TargetServer:
    """A tracking server with its model registry."""

    def __init__(self, url: str, report: ExportReport, store: str) -> None:
        mlflow.set_tracking_uri(url)  # the client resolves mlflow-artifacts:/ against this global
        self.client = mlflow.MlflowClient(url, url)
        self.report, self._store = report, store
        self.experiments = list(all_pages(self.client.search_experiments, ViewType.ALL))
        """Those that it had before the export."""
        self.databases = {hash_experiment(each.creation_time, each.experiment_id) for each in self.experiments}
        """What an import from this server may have recorded as its source."""
        self.collate: Collation = fold if self._ignores_case() else str

    def _ignores_case(self) -> bool:
        """Return True for a database such as MySQL, where the tag ``k`` would silently replace the tag ``K``."""
        for each in self.experiments:
            if each.name.isascii() and each.name.swapcase() != each.name:
                try:
                    found = self.client.get_experiment_by_name(each.name.swapcase())
                except MlflowException as error:
                    if error.error_code != "PERMISSION_DENIED":  # so it is not the one that this client may read
                        raise
                    return False
                return found is not None and found.experiment_id == each.experiment_id
        return False

    def marks(self, uid: str) -> dict[str, str]:
        """Return the tags with which a copy is created."""
        return {UID_TAG: uid, STORE_TAG: self._store}

    def recorder(self, tags: Mapping[str, str], set_tag: Callable[[str, str], object]) -> Recorder:
        """Return the recorder of the writes to the entity that has these tags."""
        return Recorder(self._store, tags, set_tag)

    def note_for(self, label: str) -> Note:
        """Return a function that lists what an object's copy lacks."""
        return lambda text: self.report.left_out.append(f"{label}: {text}")

    def note_removed(self, label: str) -> None:
        """List an imported object whose original is gone, and is not created again."""
        self.report.left_alone.append(f"{label}: it was imported from this server, which no longer has it")

    def search_all(self, search: Callable[..., Any], condition: str, **options: Any) -> Iterator[Any]:
        """Yield the runs or logged models that match a filter, in any experiment."""
        for batch in batched((each.experiment_id for each in self.experiments), EXPERIMENTS_PER_SEARCH):
            yield from all_pages(search, batch, condition, **options)

    def search_ids(self, search: Callable[..., Any], field: str, ids: Iterable[str], **options: Any) -> Iterator[Any]:
        """Yield the runs or logged models that have one of these ids."""
        for batch in batched(filter(_ID.fullmatch, ids), IDS_PER_SEARCH):
            yield from self.search_all(search, f"{field} IN ({', '.join(map(repr, batch))})", **options)

    def write_once(self, write: Callable[[], R], look: Callable[[], R | None]) -> R:
        """Make a write that must not be made twice. If its outcome is unknown, ``look`` returns its result, if any."""

        def is_unknown(error: BaseException) -> bool:
            return isinstance(error, MlflowException) and isinstance(error.__context__, retries.OutcomeUnknown)

        for attempt in retries.retrying(is_unknown, retries.OUTAGE_S):
            if attempt.retry_state.attempt_number > 1 and (found := look()):
                return found
            with attempt:
                return write()
        raise AssertionError("the last attempt raises")

    def write_batch(
        self, items: Sequence[T], write: Callable[[Sequence[T]], object], label: Callable[[T], str]
    ) -> None:
        """Write items together. One that is refused makes the server refuse them all, so they are then halved."""
        if len(items) == 1:
            with self.skipping(label(items[0])):
                write(items)
        elif items:
            try:
                write(items)
            except MlflowException as error:
                if not is_refusal(error):
                    raise
                self.write_batch(items[: len(items) // 2], write, label)
                self.write_batch(items[len(items) // 2 :], write, label)

    def should_write(
        self, label: str, imported: ImportedFields | None, field: str, ours: Any, theirs: Any, *, is_exported: bool
    ) -> bool:
        """Return True if the server is to get a value. One that it has had, and changed since, is listed instead."""
        if ours == theirs:
            return False
        shown = "unset" if theirs is None else f"{theirs!r:.80}"
        if is_exported:
            self.report.left_alone.append(f"{label}: {field} was exported as {ours!r:.80}, and stays {shown} in MLflow")
            return False
        # Without a baseline, a value that the server lacks is as likely to be new here, and it overwrites nothing.
        if imported is None or field not in imported.unwritten or (theirs is None and not imported.revision):
            return True
        self.report.left_alone.append(f"{label}: {field} was imported as {ours!r:.80}, and stays {shown} in MLflow")
        return False

    def changed_tags(
        self,
        label: str,
        imported: ImportedFields | None,
        ours: Mapping[str, str],
        theirs: Mapping[str, str],
        limit: int,
        *,
        recorder: Recorder,
        kind: str = "tag",
    ) -> list[tuple[str, str]]:
        """Return the tags to set, fitted to the server."""
        tags = fit_pairs(kind, ours, limit, self.note_for(label), self.collate, present=theirs)
        return [
            (key, value)
            for key, value in tags.items()
            if self.should_write(
                label,
                imported,
                f"tags.{key}",
                value,
                theirs.get(key),
                is_exported=recorder.has_written(f"tags.{key}", value),
            )
        ]

    @contextmanager
    def skipping(self, label: str, *, is_failure: bool = False) -> Iterator[None]:
        """List what the server refuses or the storage lacks, and go on. An outage or a denial stops the export."""
        try:
            yield
        except ContentError as error:
            self.report.failed.append(f"{label}: {error}")
        except (MlflowException, HTTPError) as error:
            if not is_refusal(error):
                raise
            lines = self.report.failed if is_failure else self.report.left_out
            reason = str(error).partition("\n[SQL")[0]
            lines.append(f"{label}: MLflow refuses it: {reason[:300]}")


def is_refusal(error: Any) -> bool:
    """Return True if an error of MLflow's client concerns only what was sent."""
    if isinstance(error, HTTPError):  # of a file
        return error.response is not None and error.response.status_code == HTTPStatus.BAD_REQUEST
    if isinstance(error.__context__, retries.RequestTooLarge) or retries.REFUSED_BY_DATABASE.search(error.message):
        return True
    if error.error_code == "BAD_REQUEST":  # also for any other error of the database, such as being read-only
        return "sqlalche.me" not in error.message
    return error.error_code in {"INVALID_PARAMETER_VALUE", "RESOURCE_ALREADY_EXISTS"}


def get_or_none(get: Callable[..., Any], *arguments: Any) -> Any:
    """Return the result of one of the client's reads, or None if the server has no such object."""
    try:
        return get(*arguments)
    except MlflowException as error:
        if error.error_code != "RESOURCE_DOES_NOT_EXIST":
            raise
        return None


def find_copy(search: Callable[..., Any], experiment: str, uid: str) -> Any:
    """Return the run or logged model with a uid in an experiment, or None."""
    is_plain = re.fullmatch(r"[\w:-]+", uid)  # it may hold a user's text, and filters have no escapes
    found = all_pages(search, [experiment], f"tags.`{UID_TAG}` = '{uid}'" if is_plain else IS_COPY)
    return next((each for each in found if getattr(each, "data", each).tags.get(UID_TAG) == uid), None)


def all_pages(search: Callable[..., Any], *arguments: Any, **options: Any) -> Iterator[Any]:
    """Yield every result of one of the client's searches."""
    token = None
    while True:
        page = search(*arguments, **options, page_token=token)
        yield from page
        if not (token := page.token):
            return


def to_dict(pairs: Iterable[Pair]) -> dict[str, str]:
    """Return parameters or tags, without the marks of an earlier export, which an import may have brought back."""
    return {each.key: each.value or "" for each in pairs if not each.key.startswith(OWN_TAGS)}
