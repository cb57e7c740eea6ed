"""What a process states about its run: its start, attempt and result. Spools store these, so they only gain fields."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from synod.metadata.model.clocks import ClockReading

FORMAT: Final = 1
ATTEMPT_FORMAT: Final = 2
"""The format of a log with an `Attempt`, which a reader of format 1 would upload without resuming the run."""

MEDIA_FORMAT: Final = 3
"""The format of a log with files that have a step, which an earlier reader would keep despite a resume."""

RETENTION_FORMAT: Final = 4
"""The format of a log with ``keep_best=``, whose best model an earlier reader would purge."""

LATER_VALUES_FORMAT: Final = 5
"""The format of a log in which a ``keep_best=`` metric follows its version. An earlier reader would purge the best."""

READINGS_FORMAT: Final = 6
"""The format of a log in which a version has two readings of a metric. An earlier reader would drop one of them."""

SCORES_FORMAT: Final = 7
"""The format of a log with ``keep_best=`` and stated scores, or with a file or frame as an input. An earlier reader
would purge a version without a score, and drop the input."""

FORMATS: Final = range(FORMAT, SCORES_FORMAT + 1)

ERROR_CHARACTERS_MAX: Final = 2000

KEY_TAG: Final = "synod.key"
"""The caller's key of a run, by which a job that starts again finds it."""


class Fork(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The run and the step from which a new run starts."""

    source: int | str
    """An id, or MLflow's id."""
    step: int
    spool: str = ""
    """The key of the source's spool, if that is known. It names an attempt, and finds a run that has no id yet."""
    required: bool = True
    """A missing source is an error, as long as nothing has been trained."""
    fallback_key: str = ""
    """If set, the attempt's own key names the source, and resumes it if possible. A source that is complete, or
    stays live for `wait_s`, is forked under this key, and so is one that `offline_branches` spares."""
    wait_s: float = 0.0
    reopen: bool = False
    """The job may continue a complete source. An evaluation's `Attempt.reopen` is for the job's own run only."""


class Begin(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Everything needed to create a run."""

    type: str
    name: str | None = None
    external_id: str | None = None
    inputs: list[tuple[str, int]] = []
    contexts: list[int | str] = []
    properties: dict[str, Any] = {}
    custom: dict[str, Any] = {}
    parent: int | str | None = None
    """An id, or the external id of a run that may not have one yet."""
    tags: dict[str, str | None] = {}
    time_ms: int = 0
    inherits_experiments: bool = False
    """The run also joins the experiments of its parent, and of the run that it is a fork of."""
    parent_external_id: str = ""
    """Finds a parent that is given by id, also if a restore has given that id to another object."""
    creation_times: list[tuple[int, int]] = []
    """The ids and creation times of the inputs, contexts and parent that were given as objects."""
    parent_spool: str = ""
    """The key of the spool of a parent that has no id yet. If it has a caller's key, its external id may change."""
    fork: Fork | None = None
    default_name: str | None = None
    """The name of a new run that has none. Unlike `name`, it says nothing about a run that is resumed."""
    default_is_implicit: bool = False
    """The child's membership in ``default`` gets `homes.IMPLICIT_ROLE`. The spools of 0.10.0 never ask for that.

    It needs no new format: an earlier reader ignores it, and creates the child as that release always does.
    """


class DefaultName(str):
    """A name that a framework's logger has made up. `start_run` takes it as `Begin.default_name`."""

    __slots__ = ()


class Launch(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One start of a job's processes, and the place of a process in it."""

    rank: int = 0
    name: str = ""
    """The same in all ranks."""
    unique: bool = False
    """No other launch has this name."""
    restarts: dict[str, int] = {}
    """How often each launcher has restarted the job, outermost first."""
    explicit: bool = False
    """The caller has named the rank or the attempt."""
    distributed: bool = False
    """The environment describes a process group. Without one, the tasks of a launch may be independent."""
    group: dict[str, str] = {}
    """Where the ranks meet, as far as this one knows. Two launches that run at once cannot share that."""


class Attempt(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A process's request to resume a run, or as a rank other than 0, to join it."""

    run: int | str
    """An id, or the external id of a run that is created unless it exists."""
    launch: Launch
    time_ms: int
    step: int | None = None
    reopen: bool = False
    owner: str = ""
    """Once the attempt is in the store: the key of the spool of its rank 0."""
    first_step: int | None = None
    """Once the attempt is in the store: its first default step."""
    params: dict[str, Any] = {}
    end: End | None = None
    """The parameters and the result of a rank that has not joined, in case it is an independent task."""
    has_params: bool = False
    """It starts with parameters of its own."""
    names_default: bool = False
    """The caller has named the experiment ``default``. `Begin.contexts` holds that one also if it has named none."""
    clock: ClockReading | None = None
    """When it started."""
    predecessors: dict[str, bool] = {}
    """The keys of the spools of attempts that are known to have started before it; True for those that had ended."""
    process_age_ms: int = 0
    """For a rank other than 0: how long its process had run by then; 0 if that is unknown."""
    spawner: str = ""
    """For a rank whose launch nothing else identifies: the key of the spool of the rank 0 that has spawned it."""


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """The header of a spool log, which identifies its run. It holds no credentials."""

    key: str
    """Random; names the run's directory in the spool."""
    url: str
    prefix: str
    actor: str
    id: int = 0
    """0 while the run is not known to exist in the store."""
    created_ms: int = 0
    """The run's creation time, which distinguishes it from an object with the same id in another store."""
    turn: int = 0
    """The fencing token: the revision at which the run was resumed, or 0."""
    begin: Begin | None = None
    """Creates a run that has started without the store, or that a restored store lacks."""
    format: int = FORMAT
    store: str = ""
    """The id of the store; empty until the run has reached it."""
    attempt: Attempt | None = None
    origin: str = ""
    """The id that the run's first store had first, which its restored copies share."""
    resume: Attempt | None = None
    """Instead of `attempt`: a resume outside any launch, to be repeated in a restored store that lacks it."""
    resume_turn: int = 0
    """The fencing token of `resume` when it first happened, which the store's record of it lacks."""
    restored_ms: int = 0
    """When the run last moved to a restored store. Its earlier records may name objects and files that are lost."""
    guest_of: str = ""
    """In a guest: the key of the run's last attempt when it joined, among whose files its own are placed."""
    cluster: str = ""
    """The id of the cluster that was chosen at ``url``, if one was. No other that listens there later gets the run."""
    from_guest: bool = False
    """The log is that of a guest, such as an evaluation, and not of the run's own job.

    It needs no new format: an earlier reader ignores it, and lets the models of any log move aliases.
    """

    @property
    def ref(self) -> int | str:
        """The run's id, or until it has one, its external id."""
        return self.id or (self.key if self.attempt is None else self.attempt.run)


class OutputSpec(msgspec.Struct, frozen=True, array_like=True):
    """An output to publish."""

    arguments: dict[str, Any]
    role: str


class End(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The result of the run."""

    state: str
    error: str = ""
    time_ms: int = 0
    outputs: list[OutputSpec] = []
    properties: dict[str, Any] = {}
    custom: dict[str, Any] = {}
    fenced: bool = False
    """The process may have lost its lease and must not reclaim it: publish only if the lease still exists."""
    notes: dict[str, dict[str, float]] = {}
    """In format 6: what the run's completion says about its versions (`legacy.readings`)."""
