"""Independent tasks: processes with a rank other than 0 whose key no rank 0 uses, as in a sweep under ``srun``.

While such a task runs, it looks like a rank whose rank 0 is slow, so it spools. Once it has ended, its attempt is
started on its behalf, and its spool joins that attempt like any rank's.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from replica.metadata.backend import Backend
from replica.metadata.errors import RunLost
from replica.metadata.lifecycle.attempts import AttemptStarter, find_run, read_attempts
from replica.metadata.lifecycle.creation import prepare_run
from replica.metadata.lifecycle.records import Header
from replica.metadata.lifecycle.states import end_run, require_owned_run
from replica.metadata.objects.params import batches, write_params
from replica.metadata.storage.transaction import TransactionBuilder


async def replay_attempt(backend: Backend, header: Header) -> None:
    """Do what rank 0 would have done: start the attempt, and write its parameters and its result. Idempotent."""
    attempt = header.attempt
    if header.id or header.begin is None or attempt is None or not attempt.launch.rank:
        return
    run, revision = await find_run(backend, attempt.run)
    for stored in [] if run is None else await read_attempts(backend, run.id, revision):
        is_peer = stored.launch.name == attempt.launch.name and stored.launch.rank != attempt.launch.rank
        if is_peer or not stored.launch.rank:
            return
    started = await AttemptStarter(backend, header, await prepare_run(backend, None)).start()
    with suppress(RunLost):  # a later attempt has resumed the run
        for batch in batches(attempt.params):

            async def write(txn: TransactionBuilder, batch: dict[str, Any] = batch) -> None:
                await require_owned_run(backend, txn, started)
                write_params(backend.db, txn, started.id, batch)

            await backend.db.transact("log parameters", write)
        if attempt.end is not None:
            await end_run(backend, started.id, attempt.end.state, attempt.end.error, fence=started.turn)
