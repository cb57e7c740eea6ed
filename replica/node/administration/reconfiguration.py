"""A change of the members, from the wish of an operator until it holds here."""

from __future__ import annotations

import asyncio
from typing import Any, Final, NoReturn

import grpc

from replica.consensus.interface import Configuration, ConfigurationError, Reason, Reconfigure, RejectRead
from replica.consensus.membership import UnsafeChangeError
from replica.node.cluster.host import Linked
from replica.wire import typed as wire

from . import planning

__all__ = ["Changes", "require_member"]

RECONFIGURE_TIMEOUT_S: Final = 30.0
"""How long a change of members may take, the snapshot at the seal included."""

CATCH_UP_TIMEOUT_S: Final = 300.0
"""How long who is to become a member may take to catch up, when the caller does not say."""

CATCH_UP_MAX_S: Final = 86_400.0


class Changes:
    """The changes that one replica is asked for."""

    def __init__(self, replica: Linked) -> None:
        self._replica = replica

    async def replace(self, request: wire.ReplaceMemberRequest, context: Any) -> wire.ReplaceMemberReply:
        """Have the next configuration decided, in which one member stands for another; see `AdminService`."""
        replica = self._replica
        configuration = replica.coordinator.configuration
        if not replica.coordinator.capabilities.reconfiguration:
            await context.abort(
                grpc.StatusCode.UNIMPLEMENTED, f"protocol {configuration.protocol!r} cannot change its members"
            )
        await planning.acquainted(replica)
        try:
            plan = planning.planned(replica, request)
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
        with replica.teaching.expecting(request.add):
            await self._catch_up(request, configuration, context)
            if problem := planning.stranded(replica, following):
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{problem}; nothing was changed")
            reply = await self._change(following, context)
            reply.unfinished = len(plan) > 1
            return reply

    async def _catch_up(self, request: wire.ReplaceMemberRequest, configuration: Configuration, context: Any) -> None:
        """Return once the newcomer is near enough to vote; what goes wrong until then has changed nothing."""
        replica = self._replica
        limit = request.catch_up_s or CATCH_UP_TIMEOUT_S
        if not 0 < limit <= CATCH_UP_MAX_S:
            await context.abort(
                grpc.StatusCode.INVALID_ARGUMENT,
                f"catch_up_s: {limit:g} is not above 0 and at most {CATCH_UP_MAX_S:g}; nothing was changed",
            )

        led = replica.coordinator.capabilities.routing == "leader"

        def deposed() -> bool:
            leads = not led or replica.coordinator.status().leader == replica.config.replica
            return not leads or self._moved(configuration)

        if deposed():
            await _abort_refused(replica, context, RejectRead(0, Reason.NOT_LEADER))
        near = asyncio.ensure_future(replica.teaching.near(request.add))
        tasks: list[asyncio.Future[Any]] = [
            near,
            asyncio.ensure_future(replica.loop.until(deposed)),
        ]
        try:
            done, _ = await asyncio.wait(tasks, timeout=limit, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        if near in done:
            if rejection := near.result():
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{rejection}; nothing was changed")
            return
        account = replica.teaching.account(request.add)
        if tasks[1] not in done:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                f"replica {request.add} did not catch up within {limit:g} s ({account}); nothing was changed",
            )
        if problem := replica.unavailable():
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{problem}; nothing was changed")
        if self._moved(configuration):
            await context.abort(
                grpc.StatusCode.ABORTED, "another change of the members was decided first; this one was not made"
            )
        await _abort_refused(replica, context, RejectRead(0, Reason.NOT_LEADER))

    def _moved(self, configuration: Configuration) -> bool:
        """Has another epoch begun, or the seal of the present one been decided?"""
        return self._present().epoch != configuration.epoch or self._replica.loop.sealed

    async def _change(self, following: Configuration, context: Any) -> wire.ReplaceMemberReply:
        """Have ``following`` decided, and wait until it holds here."""
        replica = self._replica
        refusals: list[RejectRead] = []

        def answered(answer: RejectRead | None) -> None:
            # Between the seal and the next epoch every question is refused, this one included: that is no answer.
            if answer is not None and answer.reason != Reason.SEALED:
                refusals.append(answer)

        token = replica.loop.ask(lambda token: Reconfigure(token, following), answered)
        try:
            async with asyncio.timeout(RECONFIGURE_TIMEOUT_S):
                await replica.loop.until(lambda: bool(refusals) or self._present().epoch >= following.epoch)
            if refusals:
                await _abort_refused(replica, context, refusals[0])
        except TimeoutError:
            await context.abort(
                grpc.StatusCode.DEADLINE_EXCEEDED,
                f"epoch {following.epoch} has not begun here within {RECONFIGURE_TIMEOUT_S} s; it may yet: look at the "
                "status before asking again",
            )
        finally:
            replica.loop.forget(token)
        present = self._present()
        if present.epoch < following.epoch:
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"{replica.unavailable()}; the change may yet be made")
        if present.members != following.members:
            await context.abort(
                grpc.StatusCode.ABORTED, "another change of the members was decided first; this one was not made"
            )
        return wire.ReplaceMemberReply(epoch=present.epoch)

    def _present(self) -> Configuration:
        """The configuration that is durable here; a replica that it leaves out does not enter its epoch any more."""
        manifest = self._replica.storage.manifest
        assert manifest is not None, "asked of members alone"
        return manifest.configuration


async def require_member(replica: Linked, context: Any) -> None:
    """Abort what a replica is asked that takes part in nothing yet."""
    if not replica.begun:
        await context.abort(grpc.StatusCode.UNAVAILABLE, replica.unavailable())


async def _abort_refused(replica: Linked, context: Any, refused: RejectRead) -> NoReturn:
    leader, address = replica.leader(refused.hint)
    whom = f"; ask the leader, replica {leader} at {address}" if leader else ""
    if not refused.definite:
        await context.abort(
            grpc.StatusCode.UNAVAILABLE,
            f"this replica lost its leadership while the change was being decided; it may yet be made: look at the "
            f"status before asking again{whom}",
        )
    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"the members were not changed: {refused.reason}{whom}")
    raise AssertionError("abort always raises")
