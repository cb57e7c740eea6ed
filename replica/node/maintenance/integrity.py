"""Does this replica still hold what it was given? It looks by itself, and stops serving what it can't vouch for.

The replicas compare what they hold (`replica.node.maintenance.consistency_check`), and each looks for damage to its own
data. That is met in three ways: a record that is read is not what was written, the scrub finds one that nobody reads,
or a file is shorter than it was. The replica then gives up its state (`Replica.give_up_state`) and takes part in
nothing more, while the process stays up and says so: in its log, its health, its status and its metrics.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from replica.kv.layout import CorruptState
from replica.node.cluster.host import Linked
from replica.storage.errors import CorruptStorage
from replica.storage.state.scrub import ScrubCancelled, TruncationDetector

from .consistency_check import CheckFailed, ConsistencyChecker

__all__ = ["IntegrityMonitor"]

LOOK_S: Final = 1.0
"""How often the files' lengths are looked at, and whether a scrub is due."""

FIRST_COMPARISON_S: Final = 60.0
"""A replica that was started, and comes to ask, asks soon."""

COMPARING_SHARE_MAX: Final = 0.01
"""Of the time, at most, that the replicas work out fingerprints."""

FIRST_SCRUB_S: Final = 60.0
"""A replica that was started reads its state soon: after a clean stop nobody else has."""


class IntegrityMonitor:
    """The looking of one replica. On its event loop's thread."""

    def __init__(self, replica: Linked, comparison: ConsistencyChecker) -> None:
        self._replica = replica
        self._comparison = comparison
        self._extents = TruncationDetector()
        self._layers = TruncationDetector()
        self._scrubbed_at = time.monotonic()
        self._scrubs = 0
        self._compared_at = time.monotonic()
        self._comparisons = 0

    def begin(self) -> None:
        """Look now and then, for as long as there is anything to be looked at."""
        self._replica.spawn(self._keep_measuring())
        self._replica.spawn(self._keep_reading())

    @property
    def _goes_on(self) -> bool:
        return not (self._replica.damaged or self._replica.failed.done())

    async def _keep_measuring(self) -> None:
        """A file that is cut short can end the process at any moment, also while it is read to its end."""
        while self._goes_on:
            if self._replica.begun:
                self._measure()
            await asyncio.sleep(LOOK_S)

    async def _keep_reading(self) -> None:
        while self._goes_on:
            if self._replica.begun and not self._replica.resting and self._is_scrub_due():
                await self.scrub()
                self._scrubbed_at = time.monotonic()
            if self._is_comparison_due():
                await self._compare()
            await asyncio.sleep(LOOK_S)

    def _is_comparison_due(self) -> bool:
        replica = self._replica
        every = replica.config.integrity.compare_every_s
        if not every or replica.problem() or replica.refusal(removing=True) or not self._comparison.asks:
            return False
        pause = max(every, self._comparison.seconds / COMPARING_SHARE_MAX)
        return time.monotonic() - self._compared_at >= (pause if self._comparisons else min(every, FIRST_COMPARISON_S))

    async def _compare(self) -> None:
        """Have all members compare what they hold."""
        replica = self._replica
        try:
            finding, _ = await self._comparison.ask()
        except CheckFailed as error:
            replica.log.debug("replicas not compared", problem=str(error))
        except Exception as error:
            # Whatever it is, it must not cost the replica, which would end with this task.
            replica.log.error("replicas not compared", exc_info=error)
        else:
            replica.log.debug("replicas compared", position=finding.position, apart=finding.apart)
        self._comparisons += 1
        self._compared_at = time.monotonic()

    def _is_scrub_due(self) -> bool:
        every = self._replica.config.integrity.scrub_every_s
        pause = every if self._scrubs else min(every, FIRST_SCRUB_S)
        return every > 0 and time.monotonic() - self._scrubbed_at >= pause

    def _measure(self) -> None:
        """Are the files as long as they were? The log can't be built anew, and ends the replica."""
        replica = self._replica
        log, *state = replica.storage.files()
        try:
            self._extents.check([log])
        except CorruptStorage as error:
            replica.fail(CorruptStorage(f"{error}: what this replica promised is lost; {replica.replacement}"))
            return
        try:
            self._layers.check([*state, *replica.storage.layer_files()])
        except CorruptStorage as error:
            replica.give_up_state(str(error))

    async def scrub(self) -> None:
        """Read the whole state once, beside all else."""
        replica = self._replica
        began = time.monotonic()
        try:
            await replica.transitions.commits.checkpoint()
            if replica.loop.halted:
                return
            scrub = replica.storage.scrub()
            await replica.transitions.readings.aside(scrub, scrub.run)
        except ScrubCancelled:
            return  # the state was replaced by another meanwhile
        except (CorruptState, CorruptStorage) as error:
            replica.give_up_state(str(error))
            return
        except Exception as error:
            # It says nothing of the data, and must not cost the replica, which would end with this task.
            replica.log.error("state not scrubbed", exc_info=error)
            return
        self._scrubs += 1
        replica.metrics.scrubs += 1
        replica.log.debug("state scrubbed", bytes=scrub.bytes, seconds=time.monotonic() - began)
