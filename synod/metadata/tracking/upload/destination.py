"""The state that the parts of an uploader share: which run they write to, and for whom."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from replica.client.errors import InvalidArgument
from synod.metadata.backend import Backend
from synod.metadata.model.errors import AlreadyExists, NotFound, UnitTooLarge, WrongState
from synod.metadata.runs.attempts.notes import (
    ChangeWarning,
    identify_attempt,
)
from synod.metadata.runs.attempts.starter import Predecessor
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.tracking.processes.heartbeat import Heartbeat
from synod.metadata.tracking.recorder import Recorder
from synod.metadata.tracking.upload.backfill import Backfill
from synod.metadata.tracking.upload.late_models import RunOutputs

PERMANENT_ERRORS: Final = (InvalidArgument, AlreadyExists, NotFound, UnitTooLarge, WrongState)
"""Errors that a retry of the same record would raise again."""


@dataclass(slots=True, kw_only=True)
class Destination:
    """The run that a spool is uploaded to. `Uploader` describes the fields that are its arguments.

    ``backend`` changes when a restored cluster takes over, and ``header`` when the run is found or created in it. A
    part therefore reads them here for each step, and keeps no copy.
    """

    backend: Backend
    header: Header
    heartbeat: Heartbeat | None
    storage_options: Mapping[str, Any] | None
    report: Callable[[str], object]
    replay: bool
    live: Recorder | None
    shared: RunOutputs
    connected: bool
    """The process has had the store since the start of its run."""
    backfill: Backfill | None = None
    """Set if a later attempt has resumed the run, which this upload must then leave as it is."""
    changes: ChangeWarning | None = None
    attempt_number: int = 0
    """The attempt that the spool is or belongs to, if the user has stated it."""
    lived_ms: int = 0
    """How long a spooled rank that has not joined is known to have run after its call of ``start_run``."""

    @property
    def attempt(self) -> tuple[str, float]:
        """See `identify_attempt`."""
        return identify_attempt(self.header) if self.backfill is None else (self.backfill.attempt.id, math.inf)

    def compare_with(self, predecessor: Predecessor | None, name: str | None) -> None:
        """Warn if what is uploaded from now on, under this name, looks like another training than the one before."""
        attempt = self.header.attempt or self.header.resume
        if predecessor is not None and attempt is not None:
            self.changes = ChangeWarning(self.header.id, predecessor, name, attempt.step, self.backend.store_flags)
