"""Guests: processes that add to a run without belonging to any of its attempts, as an evaluation job does.

A guest never changes the run's state or fences its owner. So the training may still be running, and a guest that fails
does not fail it.
"""

from __future__ import annotations

import socket
import uuid
from typing import NamedTuple

from replica.client import AsyncStore
from synod.metadata.model import Execution
from synod.metadata.runs.attempts.records import read_attempts
from synod.metadata.runs.attempts.resume import read_fence
from synod.metadata.runs.attempts.starter import bind_run, describe_run
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.sync import Metadata
from synod.metadata.sync_run import SyncRun
from synod.metadata.tracking.links import find_console
from synod.metadata.tracking.processes.worker import Participant, RunHandle
from synod.metadata.tracking.recorder import RunConfig
from synod.metadata.tracking.run import Run
from synod.metadata.tracking.starter import RunSpec


class Guest(NamedTuple):
    """This process as a guest of a run."""

    run: SyncRun
    role: Participant

    def leave(self) -> None:
        """Upload what was logged, and free the connection. `run` stays usable."""
        self.run._end(None)
        self.role.worker().release()


def join_as_guest(metadata: Metadata, execution: Execution, config: RunConfig, step: int) -> Guest:
    """Join a run in any state. ``step`` is the first default step."""

    async def join(inner: AsyncStore) -> tuple[Run, Participant]:
        backend = metadata._inner(inner).backend
        await backend.files.identity.ensure()
        fence = await read_fence(backend, execution.id)
        attempts = await read_attempts(backend, execution.id, backend.db.newest_revision)
        header = Header(
            key=uuid.uuid4().hex,
            url=metadata.store.url,
            cluster=metadata.store.options.cluster,
            prefix=backend.keys.prefix.decode(),
            actor=backend.db.actor,
            guest_of=attempts[-1].key if attempts else "",
            from_guest=True,
        )
        header = bind_run(backend, header, execution, turn=fence)
        role = Participant(RunHandle(header, config, socket.gethostname(), ""), execution, is_guest=True)
        run = Run(backend, RunSpec(begin=describe_run(execution), config=config, ttl_s=0))
        run._last_role, run._next_step, run._console = role, step, await find_console(backend, header)
        return run, role

    run, role = metadata.store.call(join)
    return Guest(SyncRun(metadata, lambda _: run, on_end=lambda: None, run=run), role)
