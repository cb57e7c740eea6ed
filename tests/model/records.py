"""What the model holds: plain records, compared by identity. An ``id`` is 0 until the store has assigned one."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

RUNNING, COMPLETE, FAILED, CANCELED = "RUNNING", "COMPLETE", "FAILED", "CANCELED"
PUBLISHED, ARCHIVED, PURGED = "PUBLISHED", "ARCHIVED", "PURGED"


@dataclass(eq=False)
class Experiment:
    name: str
    id: int = 0
    deleted: bool = False
    tags: dict[str, str] = field(default_factory=dict)
    former_names: list[str] = field(default_factory=list)


@dataclass(eq=False)
class File:
    name: str
    content: bytes
    order: tuple[int, int]
    """When its attempt started, and when it was logged."""
    uploaded: bool = False
    """It came through MLflow's artifact proxy."""
    is_directory: bool = False
    """It is a directory with the file ``weights``."""
    step: int | None = None
    """Only media have one."""
    is_cut_off: bool = False
    late_owner: int = 0
    """For an upload: the start of an offline attempt that was running then, and that the store has learnt of later."""

    @property
    def path(self):
        return f"{self.name}/weights" if self.is_directory else self.name


@dataclass(eq=False)
class Version:
    model: RegisteredModel = field(repr=False)
    number: int
    content: bytes
    """For a version of a prompt, its template."""
    order: tuple[int, int] = (0, 0)
    id: int = 0
    state: str = PUBLISHED
    stage_tag: str | None = None
    recorded_stage: str = "None"
    """Its stage as the histories know it."""
    tags: dict[str, str] = field(default_factory=dict)
    description: str = ""
    is_prompt: bool = False
    logged_in: Experiment | None = None
    """The experiment of the logged model that it was registered from."""
    in_root: bool = True
    """Its file lies in the artifact root, so the console serves it."""
    source: tuple[Run, str] | None = field(default=None, repr=False)
    """The run and the directory in it from which it was registered."""
    step: int | None = None
    is_cut_off: bool = False
    uploaded: bool = False
    """It was created through MLflow's API."""
    late_owner: int = 0
    """As for a `File`."""

    @property
    def ref(self):
        return f"{self.model.name}@{self.number}"

    @property
    def stage(self):
        return "Archived" if self.state == ARCHIVED else self.stage_tag or "None"

    def set_stage(self, stage):
        self.state = ARCHIVED if stage == "Archived" else PUBLISHED
        self.stage_tag = None if stage in {"Archived", "None"} else stage

    @property
    def aliases(self):
        return sorted(word for word, target in self.model.aliases.items() if target is self)


@dataclass(eq=False)
class History:
    """The moves of one alias or stage."""

    moves: list[tuple[Version | None, Version | None]] = field(default_factory=list)
    entries: list[tuple[Version, str]] = field(default_factory=list)
    """The versions that entered a stage, with the stages that they came from."""
    to_undo: list[tuple[Version | None, int]] = field(default_factory=list)
    """For each move that a rollback has not undone, the target and the number of `entries` before it."""


@dataclass(eq=False)
class RegisteredModel:
    name: str
    is_prompt: bool = False
    deleted: bool = False
    versions: list[Version] = field(default_factory=list)
    aliases: dict[str, Version] = field(default_factory=dict)
    histories: dict[str, History] = field(default_factory=dict)
    """By an alias's word, or by stage."""
    tags: dict[str, str] = field(default_factory=dict)
    description: str = ""


@dataclass(eq=False)
class Attempt:
    """One process of a training, and its spool."""

    host: str
    started: int
    name: str = ""
    experiment: str = ""
    key: str | None = None
    step: int | None = None
    reopen: bool = False
    run: Run | None = field(default=None, repr=False)
    """None until the attempt has reached the store."""
    mlflow_id: str = ""
    next_step: int = 0
    last_step: int | None = None
    """That of its last point, which its next version gets."""
    unsent: list[tuple] = field(default_factory=list)
    """What it has logged and not uploaded."""
    withheld: dict[tuple[str, str], Version] = field(default_factory=dict)
    """By model and word: the last version that did not get its alias, which ``keep=`` spares."""
    directory: Path | None = None


@dataclass(eq=False)
class Run:
    name: str
    experiment: Experiment
    key: tuple[str, str] | None = None
    """The experiment's name and the key with which it was created."""
    id: int = 0
    mlflow_id: str = ""
    state: str = RUNNING
    expired: bool = False
    """It is FAILED only because its process has died."""
    deleted: bool = False
    has_traceback: bool = False
    owner: Attempt | None = None
    """The attempt that may write to it."""
    leased: bool = False
    """The owner is alive and holds it."""
    params: dict[str, str] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)
    points: list[tuple[str, int, float]] = field(default_factory=list)
    files: list[File] = field(default_factory=list)
    versions: list[Version] = field(default_factory=list)
    inputs: list[Version] = field(default_factory=list)

    def __repr__(self):
        return f"<run {self.id}>"

    @property
    def unfinished(self):
        return self.state == RUNNING or self.expired

    @property
    def protected(self):
        """It cannot be deleted permanently. MLflow's runs have no lease, so soft deletion releases those."""
        return self.leased or (self.state == RUNNING and not self.deleted)

    def end(self, state, *, expired=False):
        self.state, self.expired, self.leased = state, expired, False

    def revive(self):
        self.deleted = self.experiment.deleted = False

    def last_files(self):
        """Return the last file of each name."""
        return {file.path: file for file in sorted(self.files, key=lambda file: file.order)}


def set_tag(target, name, value):
    """Set a tag of any record; None removes it."""
    if value is None:
        target.tags.pop(name, None)
    else:
        target.tags[name] = value
