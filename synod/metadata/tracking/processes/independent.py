"""Independent tasks: ranks other than 0 whose rank 0 never comes, as in a sweep under ``srun``.

While such a task runs, it looks like a rank whose rank 0 is slow, so it spools. Once it has ended, its attempt is
started on its behalf, and its spool joins that attempt like any rank's.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from synod.metadata.backend import Backend
from synod.metadata.model import RUNNING, Execution
from synod.metadata.model.clocks import lead_ms
from synod.metadata.model.errors import RunLost
from synod.metadata.objects.params import batches, write_params
from synod.metadata.runs.attempts.creation import prepare_run
from synod.metadata.runs.attempts.key_lookup import find_target
from synod.metadata.runs.attempts.order import AttemptUnknown
from synod.metadata.runs.attempts.records import CREATOR, StoredAttempt, read_attempts
from synod.metadata.runs.attempts.starter import AttemptStarter
from synod.metadata.runs.lifecycle.records import Attempt, Header
from synod.metadata.runs.lifecycle.states import end_run, read_owned_run, require_owned_run
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.processes import ranks
from synod.metadata.tracking.processes.launch import same_launch
from synod.metadata.tracking.recorder import SIGNAL_TAG


def resumes_by_id(header: Header) -> bool:
    """Return True if a process has asked for a run by its id, and has its rank only from the environment.

    A rank 0 that does so needs the store at its start, so it cannot be waiting in a spool.
    """
    return header.attempt is not None and isinstance(header.attempt.run, int) and not header.attempt.launch.explicit


async def is_alone(backend: Backend, header: Header, stated: int = 0) -> bool:
    """Return True for a rank that has not joined its run, and has no attempt to join or to wait for.

    Raises `AttemptUnknown` if it may either join an attempt or follow it, and ``stated`` does not say which.
    """
    attempt = header.attempt
    if header.id or attempt is None or not attempt.launch.rank:
        return False
    run, revision, *_ = await find_target(backend, header, joining=True)
    if run is None:
        return True
    attempts = await read_attempts(backend, run.id, revision)
    started = [each for each in attempts if not each.imported and each.key != CREATOR]
    alike = [
        each for each in started if same_launch(attempt.launch, each.launch) and each.launch.rank != attempt.launch.rank
    ]
    if isinstance(attempt.run, str):  # a key that a rank 0 has ever used is not a task's own
        return not alike and all(each.launch.rank for each in started)
    is_live = isinstance(run, Execution) and run.state == RUNNING and attempts[-1:] == alike[-1:]
    if alike and (attempt.launch.unique or is_live):
        return False
    verdicts = {attempts.index(each) + 1: _is_predecessor(each, attempt) for each in alike}
    if False in verdicts.values():
        return False
    doubtful = [number for number, verdict in verdicts.items() if verdict is None]
    if not doubtful or any(each.key == header.key for each in attempts):
        return True
    if not stated:
        raise AttemptUnknown.of(run.id, [*doubtful, doubtful[-1] + 1], "is part of")
    return stated not in doubtful


def _is_predecessor(stored: StoredAttempt, own: Attempt) -> bool | None:
    """Return whether an attempt of a launch that looks like a rank's own is an earlier one; None if that is unknown.

    A peer starts with this rank. A predecessor has started before it, and has first waited for rank 0.
    """
    margin_ms = 1000 * ranks.JOIN_TIMEOUT_S if stored.launch.rank else 0
    lead = lead_ms(own.clock, stored.clock)
    if lead is None or abs(lead[0] - margin_ms) < lead[1]:
        return None
    return lead[0] >= margin_ms


async def replay_attempt(backend: Backend, header: Header, stated: int) -> None:
    """Do what rank 0 would have done: start the attempt, and write its parameters, tags and result. Idempotent."""
    attempt = header.attempt
    assert attempt is not None
    started = await AttemptStarter(backend, header, await prepare_run(backend, None), stated=stated).start()
    with suppress(RunLost):  # a later attempt has resumed the run
        for batch in batches(attempt.params):

            async def write(txn: TransactionBuilder, batch: dict[str, Any] = batch) -> None:
                await require_owned_run(backend, txn, started)
                write_params(backend.db, txn, started.id, batch)

            await backend.db.transact("log parameters", write)
        await read_owned_run(backend, started)
        await backend.tags.tag(started.id, {SIGNAL_TAG: None})
        await backend.tags.tag(started.id, {} if header.begin is None else header.begin.tags)
        if attempt.end is not None:
            await end_run(backend, started.id, attempt.end.state, attempt.end.error, fence=started.turn)
