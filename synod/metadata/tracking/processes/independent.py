"""Independent tasks: ranks other than 0 whose rank 0 never comes, as in a sweep under ``srun``.

While such a task runs, it looks like a rank whose rank 0 is slow, so it spools. Once it has ended, its attempt is
started on its behalf, and its spool joins that attempt like any rank's.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from synod.metadata.backend import Backend
from synod.metadata.model import RUNNING, Execution
from synod.metadata.model.errors import RunLost
from synod.metadata.objects.params import batches, write_params
from synod.metadata.runs.attempts.creation import prepare_run
from synod.metadata.runs.attempts.key_lookup import find_target
from synod.metadata.runs.attempts.records import CREATOR, read_attempts
from synod.metadata.runs.attempts.starter import AttemptStarter
from synod.metadata.runs.lifecycle.records import Header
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


async def is_alone(backend: Backend, header: Header) -> bool:
    """Return True for a rank that has not joined its run, and has no attempt to join or to wait for."""
    attempt = header.attempt
    if header.id or attempt is None or not attempt.launch.rank:
        return False
    run, revision, *_ = await find_target(backend, header, joining=True)
    attempts = [] if run is None else await read_attempts(backend, run.id, revision)
    for stored in (each for each in attempts if not each.imported and each.key != CREATOR):
        shares_launch = same_launch(attempt.launch, stored.launch) and stored.launch.rank != attempt.launch.rank
        if isinstance(attempt.run, str):
            if shares_launch or not stored.launch.rank:  # a key that a rank 0 has ever used is not a task's own
                return False
        elif shares_launch:
            # Launches may look alike. A peer starts with this rank; a predecessor has first waited for rank 0.
            margin_ms = 1000 * ranks.JOIN_TIMEOUT_S if stored.launch.rank else 0
            is_live = stored is attempts[-1] and isinstance(run, Execution) and run.state == RUNNING
            if attempt.launch.unique or is_live or stored.time_ms > attempt.time_ms - margin_ms:
                return False
    return True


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
