"""The actions that the scheduler (`replica.driver.scheduler`) gives its host."""

from __future__ import annotations

import enum
from typing import Final


class Action(enum.IntEnum):
    """Something for the host to do. A ``SCHEDULE`` action requests a callback in the next event loop iteration, and
    callbacks run in the order of their requests.
    """

    STEP = 0
    """Call `Scheduler.step`, execute its actions, and call `Scheduler.on_stepped`."""
    STEP_PERSISTED = 1
    """Call `Scheduler.step_persisted`."""
    SEND = 2
    """Send the messages of `Scheduler.take_sends`."""
    COMMIT = 3
    """Submit `Scheduler.take_writes` as one transaction, and call `Scheduler.on_submitted`. If a writer thread
    completes it later, call `Scheduler.on_durable` then."""
    APPLY = 4
    """Call `ApplyQueue.run_slice`, release the responses, and call `Scheduler.on_applied`."""
    FLUSH = 5
    """Do one piece of the state machine's deferred work, and call `Scheduler.on_flushed`."""
    SCHEDULE_ITERATION = 6
    """Call back `Scheduler.on_iteration_due`."""
    SCHEDULE_COMMIT = 7
    """Call back `Scheduler.on_commit_due`."""
    SCHEDULE_APPLY = 8
    """Call back `Scheduler.on_apply_due`."""
    SCHEDULE_SLICE = 9
    """Call back `Scheduler.on_slice_due`."""
    SCHEDULE_FLUSH = 10
    """Call back `Scheduler.on_flush_due`."""
    SCHEDULE_PREPARE = 11
    """Call back `ReadGrants.prepare`, which then overlaps with the round that confirms the reads."""
    SET_PROTOCOL_TIMER = 12
    """Call `Scheduler.on_protocol_timer` at `Scheduler.timer_at`. This replaces an earlier setting."""
    SET_DEFERRAL_TIMER = 13
    """Call `Scheduler.on_deferral_timer` after `DEFERRAL_S`, or later."""


STEP: Final = Action.STEP
STEP_PERSISTED: Final = Action.STEP_PERSISTED
SEND: Final = Action.SEND
COMMIT: Final = Action.COMMIT
APPLY: Final = Action.APPLY
FLUSH: Final = Action.FLUSH
SCHEDULE_ITERATION: Final = Action.SCHEDULE_ITERATION
SCHEDULE_COMMIT: Final = Action.SCHEDULE_COMMIT
SCHEDULE_APPLY: Final = Action.SCHEDULE_APPLY
SCHEDULE_SLICE: Final = Action.SCHEDULE_SLICE
SCHEDULE_FLUSH: Final = Action.SCHEDULE_FLUSH
SCHEDULE_PREPARE: Final = Action.SCHEDULE_PREPARE
SET_PROTOCOL_TIMER: Final = Action.SET_PROTOCOL_TIMER
SET_DEFERRAL_TIMER: Final = Action.SET_DEFERRAL_TIMER
