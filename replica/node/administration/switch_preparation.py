"""A member's part in preparing a protocol switch: it checks the next configuration, and takes snapshots in advance.

Every replica writes a snapshot at the seal, while clients wait. A snapshot costs as much as has changed since the
previous one, so one that is taken just before leaves almost nothing to write. Loading the protocol's code in advance
also keeps its import out of the pause, and finds a plug-in that is installed but broken.
"""

from __future__ import annotations

import asyncio

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, ReplicaId, validate_configuration
from replica.consensus.switching import why_not_switchable
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.persistence.snapshots import Snapshotter
from replica.transport import Unanswered


class CheckSwitch(msgspec.Struct, frozen=True, tag="check switch"):
    """A request to check that the member could run ``configuration``."""

    configuration: Configuration


class SnapshotAhead(msgspec.Struct, frozen=True, tag="snapshot ahead"):
    """A request to take a snapshot, unless nothing was applied since the last one."""


SwitchRequest = CheckSwitch | SnapshotAhead


class Preparation(msgspec.Struct, frozen=True):
    """A member's reply."""

    problem: str = ""
    """Why the switch must not be made; empty if the member is prepared."""
    voting: bool = True
    advertised: dict[ReplicaId, tuple[str, ...]] = {}
    """What the member remembers of its peers' protocols."""


class SwitchParticipant:
    """Answers the requests of the replica that coordinates a switch."""

    def __init__(self, engine: Engine, snapshots: Snapshotter) -> None:
        self._engine = engine
        self._snapshots = snapshots

    async def handle_request(self, request: SwitchRequest) -> bytes:
        """Return the encoded result of `prepare`. Raises `Unanswered`."""
        return msgspec.msgpack.encode(await self.prepare(request))

    async def prepare(self, request: SwitchRequest) -> Preparation:
        """Execute a request. Raises `Unanswered` if this replica is out of service, and so counts as down."""
        engine = self._engine
        if not engine.running or not engine.availability.replicating:
            raise Unanswered(engine.availability.reason)
        if isinstance(request, CheckSwitch):
            problem = await self._check(request.configuration)
        else:
            problem = await self._snapshot()
        return Preparation(problem, engine.driver.voting, engine.protocols.advertised)

    async def _check(self, configuration: Configuration) -> str:
        name = configuration.protocol
        if problem := self._engine.protocols.refusal(name, [self._engine.config.replica]):
            return problem  # so a request cannot name a file to execute
        try:
            spec = await asyncio.to_thread(self._engine.protocols.find, name)
            validate_configuration(spec, configuration)
        except ConfigurationError as error:
            return str(error)
        except Exception as error:  # noqa: BLE001 - a plug-in's import may raise anything
            return f"protocol {name!r} could not be loaded: {error!r}"
        return why_not_switchable(spec)

    async def _snapshot(self) -> str:
        # The coordinator may give up waiting, which must not interrupt the commit of a manifest.
        outcome: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._engine.spawn(self._take(outcome))
        return await asyncio.shield(outcome)

    async def _take(self, outcome: asyncio.Future[str]) -> None:
        driver, problem = self._engine.driver, "the replica is stopping"
        epoch = driver.epoch
        try:
            await self._snapshots.take_ahead()
            problem = ""
        except NodeFailure as error:
            # If the epoch has ended meanwhile, the coordinator finds out by itself which configuration follows.
            problem = str(error) if driver.epoch == epoch and driver.sealed is None else ""
        finally:
            outcome.set_result(problem)
