"""Executes a membership change: waits for the new member to catch up, proposes the change, and awaits its epoch."""

from __future__ import annotations

import asyncio
from typing import Any, Final, NoReturn

import grpc

from replica.consensus.interface import Configuration, ConfigurationError, Reason, Reconfigure, RejectRead
from replica.consensus.membership import UnsafeChangeError
from replica.node.cluster.links import PeerLinks
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.wire import typed as wire

from .planning import ChangePlanner

__all__ = ["Reconfigurer"]

RECONFIGURE_TIMEOUT_S: Final = 30.0
"""Time limit for a membership change, including the snapshot at the seal."""

CATCH_UP_TIMEOUT_S: Final = 300.0
"""Default time limit for a new member's catch-up."""

CATCH_UP_MAX_S: Final = 86_400.0


class Reconfigurer:
    """Handles `Admin.ReplaceMember`."""

    def __init__(self, engine: Engine, disk: ReplicaStorage, links: PeerLinks) -> None:
        self._engine = engine
        self._disk = disk
        self._planner = ChangePlanner(engine, disk, links)

    async def replace(self, request: wire.ReplaceMemberRequest, context: Any) -> wire.ReplaceMemberReply:
        """Execute the first step of the requested change; see `AdminService.ReplaceMember`."""
        engine = self._engine
        configuration = engine.driver.configuration
        if not engine.driver.capabilities.reconfiguration:
            await context.abort(
                grpc.StatusCode.UNIMPLEMENTED, f"protocol {configuration.protocol!r} cannot change its members"
            )
        await self._planner.refresh_handshakes()
        try:
            plan = self._planner.plan(request)
        except UnsafeChangeError as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{error}; nothing was changed")
            raise
        except ConfigurationError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"{error}; nothing was changed")
            raise
        if not plan:
            return wire.ReplaceMemberReply(epoch=configuration.epoch)
        following = plan[0]
        if request.add not in set(following.replicas) - set(configuration.replicas):
            return await self._change(following, context)
        with engine.learners.expecting(request.add):
            await self._catch_up(request, configuration, context)
            if problem := self._planner.check_quorum(following):
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{problem}; nothing was changed")
            reply = await self._change(following, context)
            reply.unfinished = len(plan) > 1
            return reply

    async def _catch_up(self, request: wire.ReplaceMemberRequest, configuration: Configuration, context: Any) -> None:
        """Wait until the learner has nearly caught up. A failure here has changed nothing."""
        engine = self._engine
        limit = request.catch_up_s or CATCH_UP_TIMEOUT_S
        if not 0 < limit <= CATCH_UP_MAX_S:
            await context.abort(
                grpc.StatusCode.INVALID_ARGUMENT,
                f"catch_up_s: {limit:g} is not above 0 and at most {CATCH_UP_MAX_S:g}; nothing was changed",
            )

        has_leader = engine.driver.capabilities.routing == "leader"

        def superseded() -> bool:
            leads = not has_leader or engine.is_leader()
            return not leads or self._has_epoch_ended(configuration)

        if superseded():
            await _abort_refused(engine, context, RejectRead(0, Reason.NOT_LEADER))
        caught_up = asyncio.ensure_future(engine.learners.wait_until_caught_up(request.add))
        tasks: list[asyncio.Future[Any]] = [
            caught_up,
            asyncio.ensure_future(engine.loop.until(superseded)),
        ]
        try:
            done, _ = await asyncio.wait(tasks, timeout=limit, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        if caught_up in done:
            if rejection := caught_up.result():
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{rejection}; nothing was changed")
            return
        progress = engine.learners.describe_progress(request.add)
        if tasks[1] not in done:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                f"replica {request.add} did not catch up within {limit:g} s ({progress}); nothing was changed",
            )
        if problem := engine.availability.reason:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{problem}; nothing was changed")
        if self._has_epoch_ended(configuration):
            await context.abort(
                grpc.StatusCode.ABORTED, "another membership change was decided first; this one was not made"
            )
        await _abort_refused(engine, context, RejectRead(0, Reason.NOT_LEADER))

    def _has_epoch_ended(self, configuration: Configuration) -> bool:
        """Return True if the epoch of ``configuration`` is sealed or over."""
        return self._durable_configuration().epoch != configuration.epoch or self._engine.loop.sealed

    async def _change(self, following: Configuration, context: Any) -> wire.ReplaceMemberReply:
        """Propose ``following``, and wait until it is durable here."""
        engine = self._engine
        refusals: list[RejectRead] = []

        def answered(answer: RejectRead | None) -> None:
            # Between the seal and the next epoch every request is rejected, even this one if it succeeded.
            if answer is not None and answer.reason != Reason.SEALED:
                refusals.append(answer)

        token = engine.loop.request(lambda token: Reconfigure(token, following), answered)
        try:
            async with asyncio.timeout(RECONFIGURE_TIMEOUT_S):
                await engine.loop.until(
                    lambda: bool(refusals) or self._durable_configuration().epoch >= following.epoch
                )
            if refusals:
                await _abort_refused(engine, context, refusals[0])
        except TimeoutError:
            await context.abort(
                grpc.StatusCode.DEADLINE_EXCEEDED,
                f"epoch {following.epoch} has not begun here within {RECONFIGURE_TIMEOUT_S} s; it may yet: check the "
                "status before retrying",
            )
        finally:
            engine.loop.cancel_request(token)
        current = self._durable_configuration()
        if current.epoch < following.epoch:
            await context.abort(
                grpc.StatusCode.UNAVAILABLE, f"{engine.availability.reason}; the change may still take effect"
            )
        if current.members != following.members:
            await context.abort(
                grpc.StatusCode.ABORTED, "another membership change was decided first; this one was not made"
            )
        return wire.ReplaceMemberReply(epoch=current.epoch)

    def _durable_configuration(self) -> Configuration:
        """Return the stored configuration. Unlike the driver's, it also advances on a removed replica."""
        manifest = self._disk.storage.manifest
        assert manifest is not None, "only members handle this request"
        return manifest.configuration


async def _abort_refused(engine: Engine, context: Any, refused: RejectRead) -> NoReturn:
    leader, address = engine.leader(refused.hint)
    hint = f"; ask the leader, replica {leader} at {address}" if leader else ""
    if not refused.definite:
        await context.abort(
            grpc.StatusCode.UNAVAILABLE,
            f"this replica lost its leadership while the change was being decided; it may still take effect: check the "
            f"status before retrying{hint}",
        )
    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"the members were not changed: {refused.reason}{hint}")
    raise AssertionError("abort always raises")
