"""The top-level functions of `synod`, such as `start_run`, `runs`, `set_alias`, `download` and `connect`."""

from __future__ import annotations

import atexit
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Unpack, overload

from replica.client import AsyncStore, Store
from replica.client.options import OptionFields, make_options
from replica.client.port import scheme_of
from synod.metadata.api.connection import (
    Connection,
    complete_options,
    on_backend,
    own_options,
    resolve_url,
    with_connection,
)
from synod.metadata.api.live_run import LiveRun
from synod.metadata.api.logged_run import LoggedRun, LoggedVersion, read_logs
from synod.metadata.api.run_names import plan_download
from synod.metadata.assets.promotions import PROMOTIONS_MAX
from synod.metadata.backend import Backend
from synod.metadata.metrics.points import validate_step
from synod.metadata.model import DEFAULT_EXPERIMENT, RUN_TYPE, Artifact, Execution, Promotion, Ref, now_ms
from synod.metadata.model.arguments import as_text, path_to_text, run_id_of
from synod.metadata.model.clocks import read_clock
from synod.metadata.model.errors import InvalidValue, RunLost
from synod.metadata.objects.properties import validate_name
from synod.metadata.objects.tags import GivenTags
from synod.metadata.runs.attempts.key_lookup import external_id_for
from synod.metadata.runs.lifecycle.records import KEY_TAG, Attempt, Begin, DefaultName, Fork
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.database import PREFIX
from synod.metadata.sync import Metadata, PromotionStream, SyncChanges
from synod.metadata.sync_run import SyncRun
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.capture.provenance import provenance
from synod.metadata.tracking.capture.system_metrics import SystemMonitor
from synod.metadata.tracking.connections import CONNECTIONS
from synod.metadata.tracking.file_stores import FILE_STORES
from synod.metadata.tracking.links import announce
from synod.metadata.tracking.manager import TTL_S
from synod.metadata.tracking.processes.child_exit import at_child_exit
from synod.metadata.tracking.processes.exit_status import is_in_exit_handler
from synod.metadata.tracking.processes.failures import UnknownOutcome
from synod.metadata.tracking.processes.launch import detect_launch, process_age_ms, validate_label
from synod.metadata.tracking.processes.open_runs import OPEN_RUNS
from synod.metadata.tracking.processes.ranks import RANK_TAG
from synod.metadata.tracking.processes.uncaught import LAST_STATEMENT
from synod.metadata.tracking.processes.worker import Participant
from synod.metadata.tracking.recorder import validate_params, validate_run_tags
from synod.metadata.tracking.run import Run, run_config
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.starter import RunSpec

if TYPE_CHECKING:
    import pandas as pd


def connect(url: str | None = None, **options: Unpack[OptionFields]) -> Store:
    """Return a blocking client of a cluster or of an embedded store. It connects on first use.

    Args:
        url: ``host:port,host:port``, of which one is enough; ``memory:`` or ``file:PATH`` for a replica inside this
            process. By default ``SYNOD_ENDPOINTS``, or else the cluster of ``synod use``, or else the local store.
        **options: fields of `replica.client.Options`, such as ``timeout_s``. ``SYNOD_TOKEN``, ``SYNOD_USER``,
            ``SYNOD_PASSWORD`` and ``SYNOD_TLS_*`` apply as they do for the command line.

    Raises:
        InvalidArgument: the URL or an option is invalid.

    Examples:
        >>> with synod.connect("memory:") as store:
        ...     store.put("message", "hello").revision
        1
    """
    url = resolve_url(url)
    settings = make_options(complete_options(url, options))
    if scheme_of(str(url)) == "file":
        return FILE_STORES.connect(url, settings)
    return Store(url, settings)


def connect_async(url: str | None = None, **options: Unpack[OptionFields]) -> AsyncStore:
    """Return an asyncio client, for use on one event loop. It takes the arguments of `connect`.

    Examples:
        >>> import asyncio
        >>> async def main():
        ...     async with synod.connect_async("memory:") as store:
        ...         await asyncio.gather(store.put("a", "1"), store.put("b", "2"))
        ...         return await store.count("")
        >>> asyncio.run(main())
        2
    """
    url = resolve_url(url)
    return AsyncStore(url, make_options(complete_options(url, options)))


def environment_connection() -> tuple[str, OptionFields]:
    """Return the URL and the options that `connect` uses when it is given none."""
    url = resolve_url(None)
    return url, complete_options(url, {})


def start_run(
    name: str | None = None,
    *,
    params: object = None,
    experiment: str | None = None,
    tags: GivenTags | None = None,
    parent: SyncRun | LoggedRun | Ref | None = None,
    resume: SyncRun | LoggedRun | Ref | None = None,
    step: int | None = None,
    key: str | int | None = None,
    fork_from: SyncRun | LoggedRun | Ref | None = None,
    reopen: bool = False,
    rank: int | None = None,
    attempt: str | int | None = None,
    mask_secrets: bool = True,
    capture_output: bool = False,
    endpoints: str | None = None,
    artifacts: str | os.PathLike[str] | None = None,
    storage_options: Mapping[str, Any] | None = None,
    offline: bool | None = None,
    disabled: bool = False,
    reclaim: bool = True,
    machine: bool = False,
    ttl_s: float = TTL_S,
    exit_timeout_s: float | None = None,
    prefix: str = PREFIX,
) -> LiveRun:
    """Start a run of the type ``synod.run``. It ends with its ``with`` block, with `SyncRun.finish`, or at exit.

    If the store is unreachable, the run still starts, and is uploaded when the store is back. On a terminal and in a
    notebook, one line shows `SyncRun.url`.

    Args:
        name: need not be unique.
        params: a mapping, dataclass, argparse namespace or plain class; nested values get dotted names.
        experiment: by default ``default``, and with ``parent`` or ``fork_from`` also the experiments of that run.
        parent: the parent run, its id or its name.
        resume: a failed or cancelled run to continue instead, its id or its name. This takes the run from any process
            that has it; to add an evaluation to a run, use `get_run`.
        key: a name of your choice, such as a job id. The run of this experiment and parent with this key is resumed,
            or else created.
        fork_from: a run, its id or its name. A new run starts from its ``step``, and leaves it untouched.
        step: where a fork starts, or a resumed run continues: by default after its last step. The run's points from
            there on are hidden, and stay under their attempt (`AsyncMetadata.attempts`).
        rank: with ``key`` or ``resume``, rank 0 owns the run and the others join it as workers. By default it comes
            from the environment of torchrun, Slurm or Open MPI.
        attempt: a name that all ranks share and that changes with each restart; by default from that environment.
            If that identifies no launch, a rank above 0 with ``key`` needs it, unless rank 0 has spawned that rank.
        reopen: resume the run even if it is complete.
        endpoints: as for `connect`.
        artifacts: a directory or fsspec URL for files and models; by default ``SYNOD_ARTIFACTS``, or the store's root.
        storage_options: passed to fsspec.
        offline: contact nothing, and leave the run for ``synod md sync``; by default ``SYNOD_OFFLINE``.
        disabled: accept all calls, and record nothing. ``SYNOD_DISABLED=1`` does that for every run.
        tags: labels, as for `SyncRun.set_tags`.
        mask_secrets: store secrets in parameters, tags, output and tracebacks as ``REDACTED``.
        capture_output: keep what the process prints during the run, for `logs`, ``synod md logs`` and the console.
        reclaim: take the run back after the process was paused for longer than ``ttl_s``.
        machine: log CPU, memory and GPU usage; needs the extra ``machine``.
        ttl_s: the run counts as failed after this long without a heartbeat.
        exit_timeout_s: how long the end waits for an unreachable store (30 s) before it leaves the rest in the spool.

    Examples:
        >>> with synod.start_run("baseline", experiment="mnist", params={"lr": 0.01}) as run:
        ...     run.log_metrics({"loss": 0.5}, step=0)
        >>> synod.get_run("baseline").state
        'COMPLETE'
    """
    offline = _is_offline(offline)
    _check_continuation(resume, key, fork_from, step, offline=offline)
    if disabled := _is_disabled(disabled):  # an offline run without a spool, which refers to no other run or process
        offline, rank, capture_output, machine = True, 0, False, False
        resume = parent = fork_from = None
    parent_run, source, resumed = _to_reference(parent), _to_reference(fork_from), _to_reference(resume)
    location = _artifact_location(artifacts)
    step, run_tags = None if step is None else validate_step(step), validate_run_tags(tags, mask_secrets=mask_secrets)
    launch = detect_launch(os.environ, rank, attempt)
    context = DEFAULT_EXPERIMENT if experiment is None else validate_name("the name of an experiment", experiment)
    continued: int | str | None = None if resume is None else run_id_of(resumed)
    if key is not None:
        key = run_tags[KEY_TAG] = validate_label("the key of a run", key)
        continued = external_id_for(context, key)
    own_attempt, run_params = None, validate_params(params, mask_secrets=mask_secrets)
    if continued is not None:
        own_attempt = Attempt(
            run=continued,
            launch=launch,
            time_ms=now_ms(),
            step=step,
            reopen=bool(reopen),
            has_params=bool(run_params),
            names_default=experiment == DEFAULT_EXPERIMENT,
            clock=read_clock(),
            process_age_ms=process_age_ms() if launch.rank else 0,
        )
    elif launch.rank or launch.distributed:
        run_tags[RANK_TAG] = str(launch.rank)
    begin = Begin(
        type=RUN_TYPE,
        **_name_fields(name),
        contexts=[context],
        inherits_experiments=experiment is None and (parent_run is not None or source is not None),
        # A fork is a training of its own, which ``default`` keeps when its fork_from's experiment is deleted.
        default_is_implicit=experiment is None and parent_run is not None and source is None,
        parent=_parent_ref(parent_run),
        parent_external_id=_external_id(parent),
        parent_spool=parent._started._role.header.key if isinstance(parent, SyncRun) and not parent.id else "",
        tags=run_tags,
        properties=provenance(),
        fork=None if source is None else _describe_fork(source, step or 0),
    )
    url = resolve_url(endpoints)
    options = own_options(url, connects=not (offline or disabled))
    settings = {"offline": offline, "disabled": disabled, "location": location, "storage_options": storage_options}
    spec = RunSpec(
        begin=begin,
        config=run_config(
            options, exit_timeout_s, mask_secrets=mask_secrets, capture_output=capture_output, **settings
        ),
        ttl_s=ttl_s,
        reclaim=reclaim,
        params=run_params,
        step=step,
        machine=SystemMonitor() if machine else None,
        deferrable=resume is None,
        attempt=own_attempt,
    )
    run = CONNECTIONS.acquire(url, options, lambda store: _start_on(store, prefix, spec))
    if isinstance(role := run._started._role, Participant):
        role.worker()  # a rank that has not joined yet keeps trying, even if it logs nothing
    elif not disabled:
        announce(run.name, run._started._console, role.header)
    return run


def _check_continuation(resume: object, key: object, fork_from: object, step: int | None, *, offline: bool) -> None:
    """Raise `InvalidValue` if the arguments that resume or fork a run contradict each other."""
    if resume is None and key is None and fork_from is None and step is not None:
        raise InvalidValue(
            "step= is the step at which a resumed run continues, so it needs resume= or key=, or fork_from="
        )
    if fork_from is not None and not isinstance(fork_from, Fork) and (step is None or resume is not None):
        raise InvalidValue("fork_from= starts a new run from a step of another, so it needs step= and takes no resume=")
    if resume is not None and key is not None:
        raise InvalidValue("resume= and key= both name the run to continue; pass one of them")
    if resume is not None and offline:
        raise InvalidValue("a run cannot be resumed offline by its id: that needs the store. key= works offline")


def _name_fields(name: str | None) -> dict[str, Any]:
    if isinstance(name, DefaultName):
        return {"default_name": validate_name("a name", str(name))}
    return {"name": None if name is None else validate_name("a name", name)}


def _to_reference(run: SyncRun | LoggedRun | Ref | None) -> Any:
    """Return None for a disabled run. It never reaches the store, so a run that refers to it would wait forever."""
    if isinstance(run, LoggedRun):
        return run.execution
    return None if isinstance(run, SyncRun) and run._started._spec.config.disabled else run


def _parent_ref(parent: SyncRun | Ref | str | None) -> int | str | None:
    if isinstance(parent, SyncRun):
        return parent.ref
    return None if parent is None else run_id_of(parent)


def _is_offline(given: bool | None) -> bool:
    return _is_set("SYNOD_OFFLINE") if given is None else given


def _is_disabled(given: bool) -> bool:
    return bool(given) or _is_set("SYNOD_DISABLED")


def _is_set(variable: str) -> bool:
    return os.environ.get(variable, "").lower() not in {"", "0", "false", "no", "off"}


def _artifact_location(given: str | os.PathLike[str] | None) -> str:
    location = "" if given is None else as_text("the location of artifacts", path_to_text(given))
    return os.path.abspath(os.path.expanduser(location)) if location and "://" not in location else location


def _describe_fork(source: SyncRun | Ref | str | Fork, step: int) -> Fork:
    if isinstance(source, Fork):  # from the logger of a framework
        return source
    if isinstance(source, SyncRun):
        spool = source._started._role.header.key
        return Fork(source=_external_id(source) or source.ref, step=step, spool=spool, required=bool(source.id))
    return Fork(source=source.mlflow_id if isinstance(source, Execution) else run_id_of(source), step=step)


def _external_id(parent: object) -> str:
    begin = parent._started._role.header.begin if isinstance(parent, SyncRun) else None
    return (begin and begin.external_id) or ""


def _start_on(store: Store, prefix: str, spec: RunSpec) -> LiveRun:
    """Start a run that releases its connection when it ends."""

    def finish_at_exit() -> None:
        is_owner = run.is_owner and not spec.config.disabled
        error = OPEN_RUNS.error_at_exit(run._started._owner.recorder) if is_owner else LAST_STATEMENT.error()
        if isinstance(error, UnknownOutcome) and (run._started._owner.terminated or run._started._owner.unfinished):
            error = None  # it does not complete anyway, and knows why
        if isinstance(error, UnknownOutcome):
            reason = run._started._owner.recorder.mask(str(error))
            logger.warning("run %s ends as CANCELED, because its outcome is unknown: %s", run.ref, reason)
        try:
            run._end(error)
        except RunLost as lost:
            logger.warning("the end of run %s was not recorded: %s", run.ref, lost.reason)

    def release() -> None:
        atexit.unregister(finish_at_exit)
        registrations.close()
        if run.pending:  # requests may still be waiting for the store
            store.close()
        else:
            CONNECTIONS.release(store)

    run = LiveRun(Metadata(store, prefix=prefix), lambda metadata: Run(metadata.backend, spec), on_end=release)
    registrations = ExitStack()
    run._start()
    if run.is_owner:
        registrations.callback(at_child_exit(finish_at_exit))
    if run.is_owner and not spec.config.disabled:
        OPEN_RUNS.add(recorder := run._started._owner.recorder)
        registrations.callback(OPEN_RUNS.remove, recorder)
    if not is_in_exit_handler():  # the program's end concerns the runs that it left open, and not this one
        LAST_STATEMENT.track()
        run._finish_at_exit = finish_at_exit
    atexit.register(finish_at_exit)
    return run


def runs(
    experiment: str | Iterable[str] | None = None,
    filter: str = "",
    *,
    order_by: str | Sequence[str] | None = None,
    limit: int | None = None,
    columns: str | Iterable[str] | None = None,
    at_best: Mapping[str, str] | None = None,
    deleted: bool = False,
    endpoints: str | None = None,
    prefix: str = PREFIX,
) -> pd.DataFrame:
    """Return the matching runs as a pandas DataFrame. It needs the extra ``data``.

    The frame is indexed by id, with columns such as ``params.lr``, ``metrics.acc`` (the last value) and ``tags.team``.

    Args:
        experiment: one or more names; by default all runs.
        filter: such as ``metrics.acc > 0.9 AND params.optimizer = 'adam'``.
        order_by: such as ``metrics.loss.min``, or ``-metrics.acc`` for descending order. By default the newest first.
        limit: return only the first runs.
        columns: read only these, such as ``["name", "params.lr"]``.
        at_best: with ``{"val_loss": "min"}``, show each run's metrics at the step of that metric's best value, and
            that ``step``. A metric without a point there is NaN. By default the best run is first.
        deleted: include the runs that are marked as deleted, and can still be restored.
        endpoints: as for `connect`.

    Raises:
        NotFound: there is no such experiment.
        FilterError: the filter or the order is invalid.

    Examples:
        >>> for lr in (0.1, 0.2):
        ...     with synod.start_run(experiment="sweep", params={"lr": lr}) as run:
        ...         run.log_metrics({"acc": 1 - lr})
        >>> synod.runs("sweep", order_by="-metrics.acc", limit=1)["params.lr"].tolist()
        [0.1]
    """
    return with_connection(
        endpoints,
        lambda store: Metadata(store, prefix=prefix).runs(
            experiment, filter, order_by=order_by, limit=limit, columns=columns, at_best=at_best, deleted=deleted
        ),
    )


def get_run(
    run: Ref | SyncRun | LoggedRun,
    *,
    experiment: str | None = None,
    endpoints: str | None = None,
    storage_options: Mapping[str, Any] | None = None,
    prefix: str = PREFIX,
) -> LoggedRun:
    """Return a run to read, or to add an evaluation to. It is not taken over, and its state stays as it is.

    Args:
        run: its id, as in the index of `runs`; MLflow's id; its number, as ``"#12"``; or its name.
        experiment: look for the name only there.
        endpoints: as for `connect`; for a run from `start_run`, by default the run's own store and prefix.

    Raises:
        NotFound: there is no such run.
        InvalidValue: several runs have the name.

    Examples:
        >>> synod.get_run("trained").params
        {'lr': 0.01}
    """
    run, endpoints, prefix = _locate(run, endpoints, prefix)
    return LoggedRun(Connection.to(endpoints, prefix), run, experiment, storage_options)


def download(
    ref: Ref | SyncRun | LoggedRun,
    name: str | None = None,
    *,
    target: str | os.PathLike[str] | None = None,
    endpoints: str | None = None,
    storage_options: Mapping[str, Any] | None = None,
    prefix: str = PREFIX,
) -> Path:
    """Download a model, a data set or a run's file, verify it by its digest, and return its local path.

    Args:
        ref: ``"classifier@production"``, ``"classifier@2"``, ``"classifier"`` (the latest), an artifact; or a run.
        name: with a run, a file or directory that either API logged, or one inside it; ``"."`` for all.
        endpoints: as for `connect`; for a run from `start_run`, by default the run's own store and prefix.
        target: the directory that receives it; by default one in the cache.

    Raises:
        NotFound: nothing has that name.
        synod.datasets.content.ContentError: the files are missing, changed or unreachable.

    Examples:
        >>> synod.download("classifier@2").read_text()
        'weights 2'
    """
    ref, endpoints, prefix = _locate(ref, endpoints, prefix)
    planned = with_connection(
        endpoints, lambda store: plan_download(Metadata(store, prefix=prefix), ref, name, target, storage_options)
    )
    return fetch_files(*planned)


def logs(
    run: Ref | SyncRun | LoggedRun,
    *,
    endpoints: str | None = None,
    storage_options: Mapping[str, Any] | None = None,
    prefix: str = PREFIX,
) -> str:
    """Return a run's output so far, followed by the tracebacks of its failure: ``print(synod.logs(run))``.

    A traceback is always kept, up to 8,000 characters, in the tag ``synod.traceback``. Other ranks than 0 share the
    tags ``synod.traceback.1`` to ``synod.traceback.7``. Resuming the run removes them.

    Output is kept with ``capture_output=True``, in a file below ``logs/`` for each attempt and rank:

    - It has standard output and standard error, also of C libraries and child processes. On Windows, it has only what
      Python writes. The streams still reach their destinations.
    - It keeps the first 128 KiB and the last 896 KiB, 4,000 characters of a line, and the last state of a progress bar.
    - Secrets are masked by name, as in ``api_key: ...``, by form, and by value if the environment or
      ``storage_options`` has them.
    - It is uploaded every second at first, and later every 30 s. If the process is killed, the next attempt on its
      host or ``synod md sync`` uploads the rest, up to the last second.

    Args:
        endpoints: as for `connect`; for a run from `start_run`, by default the run's own store and prefix.

    Raises:
        NotFound: there is no such run.
        synod.datasets.content.ContentError: the files are missing or unreachable.
    """
    run, endpoints, prefix = _locate(run, endpoints, prefix)

    return with_connection(endpoints, lambda store: read_logs(Metadata(store, prefix=prefix), run, storage_options))


def _locate(ref: Ref | SyncRun | LoggedRun, endpoints: str | None, prefix: str) -> tuple[str | Ref, str | None, str]:
    """Replace a run by its id, and by default take the store and prefix of a run or a version."""
    if endpoints is None and isinstance(ref, LoggedRun | LoggedVersion):
        endpoints, prefix = ref._connection.url, ref._connection.prefix
    if isinstance(ref, LoggedRun):
        return ref.id, endpoints, prefix
    if not isinstance(ref, SyncRun):
        return ref, endpoints, prefix
    if endpoints is None:
        header = ref._started._role.header
        endpoints, prefix = header.url, header.prefix
    return ref.id or ref.execution, endpoints, prefix  # the latter explains that the run is not in the store yet


@overload
def set_alias(
    alias: str,
    version: int | str | Artifact,
    *,
    if_current: Ref | EllipsisType | None = ...,
    endpoints: str | None = None,
    prefix: str = PREFIX,
) -> LoggedVersion: ...
@overload
def set_alias(
    alias: str,
    version: None,
    *,
    if_current: Ref | EllipsisType | None = ...,
    endpoints: str | None = None,
    prefix: str = PREFIX,
) -> None: ...
def set_alias(
    alias: str,
    version: int | str | Artifact | None,
    *,
    if_current: Ref | EllipsisType | None = ...,
    endpoints: str | None = None,
    prefix: str = PREFIX,
) -> LoggedVersion | None:
    """Point an alias at a version of a model, and return that version: ``set_alias("classifier@production", 2)``.

    Args:
        version: the version, its number or id, ``"classifier@2"``, or ``"classifier"`` for the latest. None removes
            the alias.
        if_current: change nothing unless the alias points at this version; with None, unless it is unset.
        endpoints: as for `connect`; for a `LoggedVersion`, by default its own store and prefix.

    Raises:
        AliasMoved: it does not point at ``if_current``.
        NotFound: there is no such version.
        InvalidValue: the alias is not ``MODEL@WORD``, or the version is of another model.

    Examples:
        >>> _ = synod.set_alias("classifier@staging", 1)
        >>> synod.download("classifier@staging").read_text()
        'weights 1'
    """
    if isinstance(version, LoggedVersion):
        _, endpoints, prefix = _locate(version, endpoints, prefix)

    async def move(backend: Backend) -> list[Artifact]:
        target = await backend.aliases.set_alias(alias, version, if_current)
        return await VersionMetrics(backend).with_metrics([target] if target else [], backend.db.newest_revision)

    connection = Connection.to(endpoints, prefix)
    moved = connection.call(lambda metadata: on_backend(metadata, move))
    return LoggedVersion._of(moved[0], connection) if moved else None


def promotions(
    name: str,
    *,
    stage: str | None = None,
    limit: int = PROMOTIONS_MAX,
    endpoints: str | None = None,
    prefix: str = PREFIX,
) -> list[Promotion]:
    """Return the history of an alias: who moved it, when, and to which version. The newest move is first.

    Args:
        name: an alias; or a model, for the moves of all its aliases and stages.
        stage: only the moves of this stage of the model, ``"Staging"`` or ``"Production"``.
        endpoints: as for `connect`.

    Raises:
        NotFound: no model has that name, and no alias has had it.

    Examples:
        >>> [move.after_name for move in synod.promotions("classifier@production")]
        ['classifier@2', 'classifier@1']
    """
    return with_connection(
        endpoints, lambda store: Metadata(store, prefix=prefix).promotions(name, stage=stage, limit=limit)
    )


def rollback(
    name: str,
    *,
    stage: str | None = None,
    if_current: Ref | EllipsisType | None = ...,
    endpoints: str | None = None,
    prefix: str = PREFIX,
) -> Promotion:
    """Undo the last move of an alias, and return the new move. A second rollback goes further back.

    Args:
        name: an alias; or with ``stage``, a model.
        if_current: change nothing unless the alias still points at this version.
        endpoints: as for `connect`.

    Raises:
        AliasMoved: it does not point at ``if_current``.
        NotFound: it has never been set.
        WrongState: it has no earlier version to return to, or that is archived or purged.

    Examples:
        >>> for number in (1, 2):
        ...     _ = synod.set_alias("classifier@canary", number)
        >>> synod.rollback("classifier@canary").after_name
        'classifier@1'
    """
    return with_connection(
        endpoints, lambda store: Metadata(store, prefix=prefix).rollback(name, stage=stage, if_current=if_current)
    )


def watch_promotions(
    name: str, *, stage: str | None = None, coalesce: bool = False, endpoints: str | None = None, prefix: str = PREFIX
) -> PromotionStream:
    """Yield the last move of an alias, and then wait for each next one, also through an outage.

    The watch has a connection of its own, from the first iteration until it is closed. Its attribute ``connected``,
    which any thread may read, is false while it cannot reach the store.

    Args:
        name: an alias; or with ``stage``, a model.
        coalesce: skip the moves that later ones have overtaken, as a server that loads each version wants.
        endpoints: as for `connect`.

    Examples:
        >>> for move in synod.watch_promotions("classifier@production", coalesce=True):
        ...     print(synod.download(move.after).read_text())
        ...     break
        weights 2
    """

    @contextmanager
    def open_watch() -> Iterator[SyncChanges[Promotion]]:
        url = resolve_url(endpoints)
        with (FILE_STORES.connect if scheme_of(url) == "file" else Store)(url, own_options(url)) as store:
            yield Metadata(store, prefix=prefix).watch_promotions(name, stage=stage, coalesce=coalesce)

    return PromotionStream(open_watch)
