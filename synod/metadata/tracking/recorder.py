"""The per-process recorder of a run: validates what is logged and appends it to the spool, a buffer on local disk."""

from __future__ import annotations

import concurrent.futures
import glob
import os
import posixpath
import time
import uuid
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import cached_property
from pathlib import Path
from typing import Any, Final, TypeAlias, cast

import msgspec

from replica.client import Options
from replica.client.artifact_roots import is_cluster_url
from replica.client.errors import Closed
from synod.datasets.interfaces import OpenedVersion
from synod.metadata.assets.aliases import model_aliases
from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.maintenance.space.deleter import validate_keep_best, validate_retention
from synod.metadata.metrics.names import flatten_metric
from synod.metadata.metrics.points import validate_metric_name, validate_metric_value, validate_step
from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.model import SOURCE_NAME_PROPERTY, TRACEBACK_TAGS, Artifact, Best, Ref, now_ms
from synod.metadata.model.arguments import as_dict, as_text, id_of, path_to_text, storable_text
from synod.metadata.model.clocks import read_clock
from synod.metadata.model.errors import InvalidValue
from synod.metadata.model.redaction import REDACTED, TextMask, find_secrets, redact, redact_urls
from synod.metadata.objects.params import PARAMS_MAX, batches, flatten, trace_replaced
from synod.metadata.objects.properties import validate_custom
from synod.metadata.objects.tags import TAGS_MAX, GivenTags, convert_tags
from synod.metadata.runs.lifecycle.records import SCORES_FORMAT, Header
from synod.metadata.runs.scores.pairing import MODEL_METRICS_MAX, Call
from synod.metadata.storage.addresses import artifact_location
from synod.metadata.storage.artifact_root import RootAccess, named_target
from synod.metadata.tracking.artifacts.file_copies import FileCopies
from synod.metadata.tracking.artifacts.file_queue import FileQueue
from synod.metadata.tracking.artifacts.files import (
    StorageUnreachable,
    UnusableSource,
    UploadFailed,
    as_path,
    is_long_upload,
    store_files,
    validate_artifact_name,
)
from synod.metadata.tracking.artifacts.images import sole_element
from synod.metadata.tracking.artifacts.input_digests import describe_data, is_data
from synod.metadata.tracking.artifacts.media import MediaEncoder
from synod.metadata.tracking.default_steps import DefaultSteps
from synod.metadata.tracking.saved_versions import SavedVersions
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import Checkpoint, Input, LoggedFile, Params, Points, Tags
from synod.metadata.tracking.spooling.spool import LogKind, LogWriter

Frame: TypeAlias = Any
"""A pandas or Polars frame, an Arrow table, or a mapping of columns."""

NAMES_CACHED_MAX: Final = 100_000
PROBLEMS_SHOWN: Final = 5
NOTES_MAX: Final = 1000
TAGS_PER_RECORD: Final = TAGS_MAX // 2
REPLAY_BYTES_MAX: Final = 32 << 20
POINT_BYTES: Final = 300
"""About what a point takes in memory."""

SIGNAL_TAG: Final = "synod.signal"
DROPPED_TAG: Final = "synod.dropped_points"


class RunConfig(msgspec.Struct, frozen=True, kw_only=True):
    """How a run reaches the store and the storage of artifacts. It is passed to workers, and never written to disk."""

    options: Options
    exit_timeout_s: float
    offline: bool = False
    location: str = ""
    storage_options: Mapping[str, Any] | None = None
    mask_secrets: bool = True
    capture_output: bool = False
    disabled: bool = False
    """Nothing is recorded. It implies `offline`."""


def validate_params(config: object, *, mask_secrets: bool = True) -> dict[str, Any]:
    """Flatten parameters, with one warning for those that cannot be kept as they are. Raises `InvalidValue`."""
    params, problems = flatten(config)
    if len(params) > PARAMS_MAX:
        raise InvalidValue(f"a run has at most {PARAMS_MAX} parameters, not {len(params)}; log a file instead")
    if problems:
        more = f"; and {len(problems) - PROBLEMS_SHOWN} more" if len(problems) > PROBLEMS_SHOWN else ""
        logger.warning("parameters: %s%s", "; ".join(problems[:PROBLEMS_SHOWN]), more)
    return _mask_secrets("parameters", params, logger.warning) if mask_secrets else params


def validate_run_tags(
    tags: GivenTags | None, *, mask_secrets: bool, warn: Callable[[str], object] = logger.warning
) -> dict[str, str | None]:
    """Like `convert_tags`, and mask secrets as in parameters."""
    converted = convert_tags(tags, warn)
    return _mask_secrets("tags", converted, warn) if mask_secrets else converted


def _mask_secrets(what: str, params: dict[str, Any], warn: Callable[[str], object]) -> dict[str, Any]:
    masked = {name: redact(name, value) for name, value in params.items()}
    if names := [name for name, value in params.items() if masked[name] is not value and masked[name] != value]:
        more = f" and {len(names) - PROBLEMS_SHOWN} more" if len(names) > PROBLEMS_SHOWN else ""
        warn(
            f"{what}: secrets in {', '.join(map(repr, names[:PROBLEMS_SHOWN]))}{more} are stored as {REDACTED}. "
            "To store them as they are, pass mask_secrets=False"
        )
    return masked


def _is_vector(value: object) -> bool:
    return isinstance(value, list | tuple) or getattr(value, "ndim", 0) == 1


class Replay:
    """Copies of points and media, for an attempt that starts at step 0 and so removes them."""

    def __init__(self) -> None:
        self.records: list[tuple[Points | LoggedFile, bytes]] = []
        self.is_complete = True
        self._size = 0

    def add(self, record: Points | LoggedFile, content: bytes = b"") -> None:
        """Keep a record, unless the copies have reached their limit."""
        self._size += POINT_BYTES * len(record.values) if isinstance(record, Points) else len(content)
        self.is_complete = self._size <= REPLAY_BYTES_MAX
        if self.is_complete:
            self.records.append((record, content))


class Recorder:
    """Writes the records of one process. Thread-safe."""

    def __init__(self, directory: Path, kind: LogKind, header: Header, config: RunConfig) -> None:
        self.log = LogWriter(directory, kind, header, discards=config.disabled)
        self.saved = SavedVersions()
        self.default_steps = DefaultSteps(self.saved)
        self.files = FileQueue(
            lambda: LogWriter(directory, "files", self.header), self.warn_once, self.saved.current_metrics
        )
        self.directory, self.header, self.config = directory, header, config
        self.find_root: Callable[[], RootAccess | None] | None = None
        """Calls `Flusher.find_root`. None if the process has no connection."""
        self.transfers: set[str] = set()
        """The external ids of the files that are being uploaded right now."""
        self.ended = False
        """The run's result is in the log, or the log is closed: later records would not be uploaded."""
        self.logged_params: dict[str, Any] = {}
        """Kept for a restored store that lacks them, since the log's first segments may be gone by then."""
        self.replay: Replay | None = None
        """Receives the points and media too."""
        self.newest_revision: Callable[[], int] = lambda: 0
        """Returns the newest revision of the store that this process has seen."""
        self.read_revision: Callable[[], int | None] = lambda: None
        """Returns the store's current revision, or None if it does not answer at once."""
        self._file_time_ms = 0
        self.logged_tags: dict[str, str | None] = {}
        self._metric_names: set[str] = set()
        self._histogram_names: set[str] = set()
        self._warned: set[str] = set()
        self._notes: list[LoggedFile] = []
        self._closed = False

    @property
    def logs(self) -> list[LogWriter]:
        """The logs that this process writes."""
        return [log for log in (self.log, self.files.log) if log is not None]

    def identify(self, header: Header) -> None:
        """Record the id that the store assigned to the run."""
        if header != self.header:
            self.header = header
            for log in self.logs:
                log.identify(header)

    def points(
        self,
        step: int,
        values: Mapping[str, float],
        *,
        skip_invalid: bool = False,
        relative: bool = False,
        media: bool = False,
        system: bool = False,
        is_default: bool = False,
    ) -> int:
        """Append metric values and return the step. An invalid value raises `InvalidValue`, or is skipped.

        With ``media``, a value that is no number is logged as a file. ``system`` metrics describe no model.
        """
        # The exact types are tested first: this runs in the training loop, where the general checks would dominate.
        if type(step) is not int or not -STEP_MAX <= step <= STEP_MAX:
            step = validate_step(step)
        known = self._metric_names
        checked: dict[str, float] = {}
        for name, value in (values if type(values) is dict else as_dict(values, "values")).items():
            if type(value) is float and type(name) is str and name in known and name not in checked:
                checked[name] = value
            else:
                self._add_values(checked, name, value, (step, relative) if media else None, skip_invalid=skip_invalid)
        if checked:
            call = Call(step, relative, not is_default, checked)
            versions, notes = (None, None) if system else self.saved.match(call)
            if notes:
                self.log.require_format(SCORES_FORMAT)
            self.log.append(record := Points(step, time.time_ns() // 1_000_000, checked, relative, versions, notes))
            if self.replay is not None:
                self.replay.add(record)
        return step

    def repeat(self, replay: Replay) -> None:
        """Log the copies again, in an attempt that starts at step 0."""
        if not replay.is_complete:
            logger.warning("too much was logged before the training, so only its first part stays")
        for record, content in replay.records:
            if isinstance(record, Points):
                self.log.append(msgspec.structs.replace(record, relative=False))
                continue
            try:
                external_id = f"f-{uuid.uuid4().hex}"
                self.files.add_media(msgspec.structs.replace(record, external_id=external_id, relative=False), content)
            except UploadFailed as error:
                self.warn_once("replay", f"{error}. Media that were logged before the training are left out.")

    def _add_values(
        self,
        checked: dict[str, float],
        key: object,
        given: object,
        media_step: tuple[int, bool] | None,
        *,
        skip_invalid: bool,
    ) -> None:
        known = self._metric_names
        for name, value in flatten_metric(key, given):
            try:
                valid = name if type(name) is str and name in known else validate_metric_name(name)
                if valid in checked:
                    raise InvalidValue(f"the metric {valid!r} has a second value once nested names are joined")
                try:
                    checked[valid] = validate_metric_value(valid, sole_element(value))
                except InvalidValue:
                    if media_step is None:
                        raise
                    self._add_media(valid, value, *media_step)
                else:
                    # A list of one number is a point. Among lists of varying length, it is a histogram too.
                    if media_step is not None and valid in self._histogram_names and _is_vector(value):
                        self._add_media(valid, [checked[valid]], *media_step)
            except InvalidValue as error:
                if not skip_invalid:
                    raise
                self.warn_once(f"metric {name!r}", f"{error.reason}; such values are left out")
                continue
            if len(known) < NAMES_CACHED_MAX:
                known.add(valid)

    def _add_media(self, key: str, value: Any, step: int, relative: bool) -> None:
        """Enqueue the files of a value, or skip it with one warning."""

        def warn(problem: str) -> None:
            self.warn_once(f"media {key!r}", f"{key!r}: {problem}")

        if self.config.disabled:
            return
        try:
            for path, content, properties in MediaEncoder(key, step, now_ms(), warn).encode(value):
                record = LoggedFile(
                    path,
                    f"f-{uuid.uuid4().hex}",
                    properties=dict(properties),
                    location=self.config.location,
                    step=step,
                    relative=relative,
                )
                self.files.add_media(record, content)
                if (name := parse_media_name(path)) is not None and name.kind == "histograms":
                    self._histogram_names.add(key)
                if self.replay is not None:
                    self.replay.add(record, content)
        except Exception as error:  # noqa: BLE001 - the value's library may raise anything, which must not end a training
            reason = getattr(error, "reason", error)
            self.warn_once(f"skipped {key!r}", f"{key!r} cannot be logged: {reason}; such values are left out")

    def log_params(self, params: object, *, mask_secrets: bool | None = None) -> None:
        """Add or replace parameters: a mapping, dataclass or argparse namespace, flattened to dotted names.

        Secrets such as ``hf_token`` are masked, unless ``mask_secrets`` is False here or at the start of the run.
        The tag ``synod.replaced.NAME`` keeps the last ten values that were replaced, without secrets.

        Examples:
            >>> with synod.start_run() as run:
            ...     run.log_params({"optimizer": {"lr": 0.1}})
            >>> synod.get_run(run).params
            {'optimizer.lr': 0.1}
        """
        masked = self.config.mask_secrets if mask_secrets is None else mask_secrets
        self.params(validate_params(params, mask_secrets=masked))

    def params(self, params: Mapping[str, Any]) -> None:
        """Append parameters that `validate_params` returned. Raises `InvalidValue`."""
        if (count := len(self.logged_params.keys() | params.keys())) > PARAMS_MAX:
            raise InvalidValue(f"a run has at most {PARAMS_MAX} parameters, not {count}; log a file instead")
        if traces := trace_replaced(self.logged_params, params, self.logged_tags, redact):
            self._append_tags(convert_tags(traces, logger.debug))
        self.logged_params.update(params)
        for batch in batches(params):
            self.log.append(Params(batch))

    def log_input(self, ref: Ref | OpenedVersion | os.PathLike[str] | Frame, *, role: str = "") -> None:
        """Record that the run used an artifact. An archived one is recorded too, with a warning.

        It is given as itself, by id, as `AsyncMetadata.resolve` takes it, or as `AsyncMetadata.open` returns it.
        Logging it again with another role adds that role, as in ``train,test``.

        A name that can move, such as an alias, is resolved by the upload, with a warning.

        Of a ``Path`` or a frame, the run records the digest, and copies nothing. The call reads all of the data.

        Raises:
            InvalidValue: the file is missing, or the frame is no table.
        """
        if isinstance(ref, OpenedVersion):
            ref = cast("Artifact", ref.artifact)
        elif is_data(ref):
            if not self.config.disabled:
                data = describe_data(ref, as_text("a role", role))
                self.log.require_format(SCORES_FORMAT)
                self.log.append(Input(data.name, role, data=data))
            return
        ref = cast("Ref", ref)
        used = redact_urls(as_text("a name", ref)) if isinstance(ref, str) else id_of(ref)
        time_ms = ref.create_time_ms if isinstance(ref, Artifact) else now_ms()
        self.log.append(Input(used, as_text("a role", role), time_ms, exact=isinstance(ref, Artifact)))

    def set_tags(self, tags: GivenTags, *, mask_secrets: bool | None = None) -> None:
        """Set tags of the run; None removes one. Other values become text, as ``1`` becomes ``"1"``.

        A list of names gives each the value ``"true"``. Secrets are masked as in `log_params`.
        A value of more than 32 KiB is truncated, and a tag with an invalid name is left out, each with one warning.

        Examples:
            >>> with synod.start_run() as run:
            ...     run.set_tags({"team": "vision"})
            >>> synod.get_run(run).tags["team"]
            'vision'
        """
        masked = self.config.mask_secrets if mask_secrets is None else mask_secrets
        self._append_tags(validate_run_tags(tags, mask_secrets=masked, warn=lambda text: self.warn_once(text, text)))

    @cached_property
    def mask(self) -> Callable[[str], str]:
        """Masks the secrets in output and in error messages, unless the run keeps them."""
        options = self.config.options
        secrets = [options.token, options.password, *find_secrets("storage_options", self.config.storage_options)]
        return TextMask(os.environ, secrets) if self.config.mask_secrets else str

    def note_failure(self, text: str) -> None:
        """Tag the run with the traceback, if any, of the failure that ends this process's part."""
        if text:
            rank = self.header.attempt.launch.rank if self.header.attempt else 0
            if rank and self.log.reader.kind == "worker":
                self.set_tags(
                    {TRACEBACK_TAGS[1 + (rank - 1) % (len(TRACEBACK_TAGS) - 1)]: f"Rank {rank}: {text}"},
                    mask_secrets=False,
                )
            else:
                self.set_tags({TRACEBACK_TAGS[0]: text}, mask_secrets=False)

    def attempt_tags(self, tags: Mapping[str, str | None]) -> None:
        """Append the validated tags of a new attempt, and remove the signal that ended the previous one."""
        self._append_tags({SIGNAL_TAG: None, **tags})

    def _append_tags(self, tags: Mapping[str, str | None]) -> None:
        items = list(tags.items())
        self.logged_tags.update(tags)
        for at in range(0, len(items), TAGS_PER_RECORD):
            self.log.append(Tags(dict(items[at : at + TAGS_PER_RECORD])))

    def note_registered(self, record: LoggedFile) -> None:
        """Keep the record of a file from the queue, whose own log is removed, in its place among the others."""
        self._notes.append(msgspec.structs.replace(record, registered=True))
        if record.step is None or len(self._notes) >= NOTES_MAX:
            self.append_notes()

    def append_notes(self) -> None:
        """Append the notes of media together: each one between two points would cost those a transaction."""
        notes, self._notes = self._notes, []
        for note in () if self.ended else notes:
            self.log.append(note)

    def note_dropped(self) -> None:
        """Tag the run with the number of points that this process had to drop."""
        if self.log.dropped:
            name = DROPPED_TAG if self.log.reader.kind == "owner" else f"{DROPPED_TAG}.{self.log.reader.writer:x}"
            self.set_tags({name: str(self.log.dropped)})
            self.log.dropped = 0

    def store_artifact(
        self,
        source: Any,
        name: str | None = None,
        keep: int | None = None,
        pattern: str | None = None,
        *,
        directory: str | None = None,
        background: bool = False,
    ) -> str | None:
        """The blocking half of `Run.log_artifact`."""
        own_name = os.path.basename(os.path.abspath(source)) if isinstance(source, str | os.PathLike) else None
        if (name := own_name if name is None else name) is None:
            raise InvalidValue(f"a {type(source).__name__} needs a name, such as name='figure.png'")
        if directory is not None:
            name = posixpath.join(as_text("a directory", path_to_text(directory)), validate_artifact_name(name))
        last = posixpath.basename(validate_artifact_name(name))
        may_be_directory = "." not in last and own_name not in {None, last} and keep is None and os.path.isfile(source)
        properties = {SOURCE_NAME_PROPERTY: storable_text(own_name)} if may_be_directory else {}
        record = LoggedFile(name, f"f-{uuid.uuid4().hex}", properties=properties)
        return self._file(source, record, keep, pattern, background=background)

    def store_model(
        self,
        path: str | os.PathLike[str],
        name: str,
        aliases: str | Iterable[str] = (),
        properties: Mapping[str, Any] | None = None,
        keep: int | None = None,
        *,
        step: int | None = None,
        metrics: Mapping[str, Any] | None = None,
        keep_best: Mapping[str, str] | None = None,
        best: bool = False,
        background: bool = False,
    ) -> str | None:
        """The blocking half of `Run.log_model`."""
        if not isinstance(path, str | os.PathLike):
            raise InvalidValue(f"a model must be a file or directory, not a {type(path).__name__}: save it first")
        full = model_aliases(validate_artifact_name(name), aliases)
        properties, directions = validate_custom(properties), validate_keep_best(keep_best)
        if not isinstance(best, bool):
            raise InvalidValue(f"best= is True or False, not {best!r}; keep_best= names a metric")
        if directions:
            if keep is None:
                raise InvalidValue("keep_best= spares versions that keep= would purge, so it needs that")
            self.log.require_format(SCORES_FORMAT)
        stated = properties.get("step")
        if step is None and type(stated) is int and abs(stated) <= STEP_MAX:
            step = stated
        checkpoint = msgspec.structs.replace(self._checkpoint(step, metrics, directions), is_best=best)
        external_id = f"m-{uuid.uuid4().hex}"
        if keep is not None:
            validate_retention(keep, None)
        checkpoint, for_retention = self.saved.add(name, external_id, checkpoint, metrics)
        properties = properties | for_retention
        record = LoggedFile(name, external_id, model=True, aliases=full, properties=properties, checkpoint=checkpoint)
        return self._file(path, record, keep, None, background=background)

    def _checkpoint(
        self, step: int | None, metrics: Mapping[str, Any] | None, keep_best: dict[str, Best]
    ) -> Checkpoint:
        """Validate the step and the metrics that the caller has given a model."""
        step, values = None if step is None else validate_step(step), dict[str, float]()
        for name, value in as_dict({} if metrics is None else metrics, "metrics").items():
            self._add_values(values, name, value, None, skip_invalid=True)
        if len(values) > MODEL_METRICS_MAX:
            names = sorted(values, key=lambda name: (name not in keep_best, len(name)))[:MODEL_METRICS_MAX]
            values = {name: values[name] for name in names}
            self.warn_once(
                "model metrics",
                f"a version keeps only the {MODEL_METRICS_MAX} metrics with the shortest names; metrics= selects them",
            )
        return Checkpoint(step, metrics=values, keep_best=keep_best)

    def _with_time(self, record: LoggedFile) -> LoggedFile:
        """Give a file the current time, which keeps this process's order even if the clock steps back."""
        self._file_time_ms = max(self._file_time_ms, now_ms())
        revision = record.revision if record.is_connected else self.newest_revision()
        clock = read_clock() if record.model else None
        return msgspec.structs.replace(record, time_ms=self._file_time_ms, revision=revision, clock=clock)

    def _with_revision(self, record: LoggedFile) -> LoggedFile:
        """Give a model that is about to wait for its upload a place among the changes of its aliases."""
        if record.is_connected:
            return record
        revision = None
        with suppress(Closed, RuntimeError, concurrent.futures.CancelledError):  # the run or the interpreter is ending
            revision = self.read_revision() if record.aliases else None
        return msgspec.structs.replace(record, revision=revision, is_connected=True) if revision else record

    def _file(
        self, source: Any, record: LoggedFile, keep: int | None, pattern: str | None, *, background: bool
    ) -> str | None:
        """Upload files and append their record. Returns the artifact's external id; None if it has to wait, or is lost.

        Raises:
            InvalidValue: ``source`` is missing or of no supported kind.
        """
        name, external_id = record.name, record.external_id
        record = msgspec.structs.replace(self._with_time(record), location=self.config.location)
        if pattern is not None and (keep is None or not fnmatchcase(name, as_text("a pattern", pattern))):
            raise InvalidValue(f"pattern= names the series of {name!r} for keep=, so it needs that and must match")
        if keep is not None:
            record = msgspec.structs.replace(
                record, keep=validate_retention(keep, pattern), pattern=pattern or glob.escape(name)
            )
        if self.config.disabled:
            return None
        self.transfers.add(external_id)
        try:
            with as_path(source, name, lambda problem: self.warn_once("pixels", f"{name}: {problem}")) as path:
                if background and self._enqueue(record, path):
                    return None
                return external_id if self._store(record, path) else None
        except UploadFailed as error:
            logger.error("%s. The run continues without it.", error)
        finally:
            self.transfers.discard(external_id)
        return None

    def _enqueue(self, record: LoggedFile, path: Path) -> bool:
        """Start a background upload. Returns False if the caller has to upload the file itself."""
        if self.files.execute is None or self.ended:
            return False
        try:
            return self.files.add(self._with_revision(record), path, background=True) is not None
        except UnusableSource:
            raise
        except UploadFailed as error:
            self.warn_once("background", f"{error}. The training waits for its upload instead.")
            return False

    def _store(self, record: LoggedFile, path: Path) -> bool:
        """Upload a file now, or else leave a copy in the spool. Returns True if it was uploaded."""
        queue, failure, background = self.files, None, False
        # A small model is ordered by its commit, like any short request, which saves a consensus round.
        if record.aliases and (queue.has_series(record) or is_long_upload(path)):
            record = self._with_revision(record)
        # Versions are numbered in the order in which they were logged.
        if queue.has_series(record) and not queue.outage:
            queue.wait()
        if not (self.config.offline or queue.outage or queue.has_series(record)):
            try:
                if (target := self._target()) is None:
                    background = True  # so that `flush` waits for it, as it does for the run's other records
                    raise StorageUnreachable(f"the store does not answer where {record.name} belongs")
                record = self._with_time(store_files(record, path, self.header, target))
            except UnusableSource:
                raise
            except UploadFailed as error:
                failure = error
                self.warn_once("storage", f"{error}. Artifacts are kept in the spool until it can be written.")
            else:
                if not self.ended:
                    self.log.append(record)
                    return True
        record = self._with_revision(record)
        if self.ended or (waiting := queue.add(record, path, background=background, failure=failure)) is None:
            self._leave_for_sync(record, path)
            return False
        if failure is None and not queue.outage:
            queue.wait()
        return waiting.done

    def store_now(self, record: LoggedFile, path: Path) -> bool:
        """Upload a file quietly and without the queue. Returns False if it is not logged. Raises `UploadFailed`."""
        if (target := self._target()) is not None:
            record = self._with_time(store_files(record, path, self.header, target, quiet=True))
            if not self.ended:
                self.log.append(record)
                return True
        return False

    def _target(self) -> RootAccess | None:
        """Return where files go, or None if only the store knows that and does not answer."""
        options = self.config.storage_options
        if (named := named_target(self.config.location, options)) is not None:
            return named
        if self.find_root is None or not is_cluster_url(self.header.url):
            return RootAccess(artifact_location(), options)
        try:
            return self.find_root()
        except (Closed, RuntimeError, concurrent.futures.CancelledError):  # the run or the interpreter is ending
            return None

    def _leave_for_sync(self, record: LoggedFile, path: Path) -> None:
        """Spool a file in a log of its own: another thread has ended the run during its upload."""
        log = LogWriter(self.directory, "files", self.header)
        try:
            log.append(record if record.uri else FileCopies(log.path).add(record, path)[0])
            if not log.persist():
                raise UploadFailed(f"{record.name} could not be recorded in {log.path}")
        finally:
            log.close()
        logger.warning(
            "the run ended while %s was uploaded. Add it with: synod md sync %s", record.name, log.path.parent
        )

    def warn_once(self, topic: str, text: str) -> None:
        """Log a warning, unless one on this topic was logged before."""
        if topic not in self._warned and len(self._warned) < NAMES_CACHED_MAX:
            self._warned.add(topic)
            logger.warning("%s", text)

    def close(self, *, uploaded: bool) -> None:
        """Remove the logs that are in the store, and leave the others for ``synod md sync``, with a warning."""
        if self._closed:
            return
        self._closed = self.ended = True
        if self.config.disabled:
            return
        self.files.close()
        left = [log for log in self.logs if (self.files if log is self.files.log else not uploaded)]
        saved = all([log.persist() for log in left])  # noqa: C419 - each one is to be flushed
        for log in self.logs:
            log.close()
            if log not in left:
                log.reader.remove()
        if not left:
            return
        run = f"run {self.header.ref}"
        what = "some artifacts are" if uploaded else "its last records are"
        # What a store in memory has of a run ends with this process. A run that it never had is whole in the spool.
        is_in_memory = self.header.url == "memory:"
        if not saved or (is_in_memory and self.header.id):
            logger.error("%s: %s neither in the store nor safe in the spool, and may be lost", run, what)
        else:
            arguments = f"{self.directory} --endpoints STORE" if is_in_memory else self.directory
            logger.warning("%s: %s not in the store yet. Upload them with: synod md sync %s", run, what, arguments)
