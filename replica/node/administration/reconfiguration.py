"""Executes a membership change: waits for the new member to catch up, proposes the change, and awaits the new epoch."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, Final

from replica.consensus.interface import (
    Configuration,
    ConfigurationError,
    ProtocolSpec,
    Reason,
    Reconfigure,
    RejectRequest,
    ReplicaId,
    leader_region_of,
)
from replica.consensus.membership import UnsafeChangeError
from replica.kv.features import LEVEL_3
from replica.node.cluster.links import PeerLinks
from replica.node.engine import Engine
from replica.node.errors import NotAMember
from replica.node.peers.learners import wait_until_caught_up
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.rpc import RpcError, Status
from replica.wire import typed as wire

from .member_preparer import MemberPreparer
from .planning import ChangePlanner
from .timeout_guard import TimeoutGuard

RECONFIGURE_TIMEOUT_S: Final = 30.0
"""Time limit for a membership change, including the snapshot at the seal."""

CATCH_UP_TIMEOUT_S: Final = 300.0
"""Default time limit for a new member's catch-up."""

CATCH_UP_MAX_S: Final = 86_400.0

SNAPSHOTS_TIMEOUT_S: Final = 3.0
"""How long a change waits for the snapshots that shorten its pause. It may be the repair of a sick member."""

_SUPERSEDED: Final = "another reconfiguration was decided first; this one was not made"


class Reconfigurer:
    """Handles `Admin.ReplaceMember`, and proposes reconfigurations."""

    def __init__(self, engine: Engine, disk: ReplicaStorage, links: PeerLinks, preparer: MemberPreparer) -> None:
        self._preparer = preparer
        self._engine = engine
        self._disk = disk
        self._planner = ChangePlanner(engine, disk, links)
        self._timeouts = TimeoutGuard(engine, disk, links)

    async def replace(self, request: wire.ReplaceMemberRequest) -> wire.ReplaceMemberReply:
        """Execute the first step of the requested change; see `AdminService.ReplaceMember`."""
        engine = self._engine
        configuration = engine.driver.configuration
        if not engine.driver.capabilities.reconfiguration:
            raise RpcError(Status.UNIMPLEMENTED, f"protocol {configuration.protocol!r} cannot change its members")
        await self._planner.refresh_handshakes()
        up = await self._planner.find_live_members()
        try:
            plan = self._planner.plan(request, up)
        except UnsafeChangeError as error:
            raise _not_changed(str(error)) from None
        except ConfigurationError as error:
            raise RpcError(Status.INVALID_ARGUMENT, f"{error}; nothing was changed") from None
        if not plan:
            return wire.ReplaceMemberReply(epoch=configuration.epoch)
        require_option_level(engine, engine.driver.spec, plan[-1])
        await self._timeouts.check(configuration, plan[-1], force=request.force)
        following = plan[0]
        if request.add not in set(following.replicas) - set(configuration.replicas):
            return wire.ReplaceMemberReply(epoch=await self._execute(configuration, following, up))
        with engine.learners.expecting(request.add):
            await self._catch_up(request, configuration)
            epoch = await self._execute(configuration, following, up)
            return wire.ReplaceMemberReply(epoch=epoch, unfinished=len(plan) > 1)

    async def _execute(self, current: Configuration, following: Configuration, up: frozenset[ReplicaId]) -> int:
        """Prepare the members that stay, check their quorum again, and propose ``following``."""
        driver = self._engine.driver
        staying = self._planner.name_candidates(following, up).first_candidates
        if staying and driver.status().accepting:
            with suppress(TimeoutError):
                async with asyncio.timeout(SNAPSHOTS_TIMEOUT_S):
                    await self._preparer.snapshot_ahead(frozenset(staying), SNAPSHOTS_TIMEOUT_S)
        up = await self._planner.find_live_members()
        if driver.epoch != current.epoch:
            raise RpcError(Status.ABORTED, _SUPERSEDED)
        if problem := self._planner.check_quorum(following, up):
            raise _not_changed(problem)
        return await self.propose(self._planner.name_candidates(following, up))

    async def _catch_up(self, request: wire.ReplaceMemberRequest, configuration: Configuration) -> None:
        """Wait until the learner has nearly caught up. A failure here has changed nothing."""
        engine = self._engine
        limit = request.catch_up_s or CATCH_UP_TIMEOUT_S
        if not 0 < limit <= CATCH_UP_MAX_S:
            raise RpcError(
                Status.INVALID_ARGUMENT,
                f"catch_up_s: {limit:g} is not above 0 and at most {CATCH_UP_MAX_S:g}; nothing was changed",
            )

        has_leader = engine.driver.capabilities.routing == "leader"

        def superseded() -> bool:
            return (has_leader and not engine.is_leader()) or self._has_epoch_ended(configuration)

        if superseded():
            raise _rejection_error(engine, RejectRequest(0, Reason.NOT_LEADER))
        caught_up = asyncio.ensure_future(wait_until_caught_up(engine.learners, request.add))
        tasks: list[asyncio.Future[Any]] = [caught_up, asyncio.ensure_future(engine.loop.until(superseded))]
        try:
            done, _ = await asyncio.wait(tasks, timeout=limit, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        if caught_up in done:
            if rejection := caught_up.result():
                raise _not_changed(rejection)
            return
        progress = engine.learners.describe_progress(request.add)
        if tasks[1] not in done:
            advice = "a large store needs a longer --timeout"
            raise _not_changed(f"replica {request.add} did not catch up within {limit:g} s ({progress}); {advice}")
        if problem := engine.availability.reason:
            raise _not_changed(problem)
        if self._has_epoch_ended(configuration):
            raise RpcError(Status.ABORTED, _SUPERSEDED)
        raise _rejection_error(engine, RejectRequest(0, Reason.NOT_LEADER))

    def _has_epoch_ended(self, configuration: Configuration) -> bool:
        """Return True if the epoch of ``configuration`` is sealed or over."""
        return self._durable_configuration().epoch != configuration.epoch or self._engine.loop.sealed

    async def propose(self, following: Configuration, *, rejected: Status = Status.FAILED_PRECONDITION) -> int:
        """Propose ``following``, wait until it is durable here, and return the epoch.

        Raises `RpcError`, with the status ``rejected`` if the protocol definitely rejects the proposal.
        """
        engine = self._engine
        refusals: list[RejectRequest] = []

        def answered(answer: RejectRequest | None) -> None:
            # Between the seal and the next epoch every request is rejected, even this one if it succeeded.
            if answer is not None and answer.reason != Reason.SEALED:
                refusals.append(answer)

        token = engine.loop.request(lambda token: Reconfigure(token, following), answered)
        try:
            finished = await engine.loop.until_timeout(
                lambda: bool(refusals) or self._durable_configuration().epoch >= following.epoch, RECONFIGURE_TIMEOUT_S
            )
        finally:
            engine.loop.cancel_request(token)
        if not finished:
            message = f"epoch {following.epoch} has not begun here within {RECONFIGURE_TIMEOUT_S} s"
            raise RpcError(Status.DEADLINE_EXCEEDED, f"{message}; it still may: check the status before retrying")
        if refusals:
            raise _rejection_error(engine, refusals[0], rejected)
        current = self._durable_configuration()
        if current.epoch < following.epoch:
            if self._has_removed_itself(current, following):
                return following.epoch
            raise RpcError(Status.UNAVAILABLE, f"{engine.availability.reason}; the change may still take effect")
        wanted = (following.members, following.protocol, following.options)
        if (current.members, current.protocol, current.options) != wanted:
            raise RpcError(Status.ABORTED, _SUPERSEDED)
        return current.epoch

    def _has_removed_itself(self, current: Configuration, following: Configuration) -> bool:
        """Return True if ``following`` only removes this replica, and a peer has said that it is no longer a member.

        Without a single leader, the peers may enter the next epoch before the proposer has learned of the decision.
        """
        engine = self._engine
        is_removed = engine.failed.done() and isinstance(engine.failed.result(), NotAMember)
        return is_removed and set(following.replicas) == set(current.replicas) - {engine.config.replica}

    def _durable_configuration(self) -> Configuration:
        """Return the stored configuration. Unlike the driver's, it also advances on a removed replica."""
        manifest = self._disk.storage.manifest
        assert manifest is not None, "only members handle this request"
        return manifest.configuration


def require_option_level(engine: Engine, spec: ProtocolSpec, following: Configuration) -> None:
    """Raise `RpcError` if ``following`` has an option that a member's release may not know."""
    if leader_region_of(spec, following) and (problem := engine.features.refusal(LEVEL_3, "a preferred leader region")):
        raise RpcError(Status.FAILED_PRECONDITION, problem)
    for option, level in spec.option_levels.items():
        if option in following.options and (problem := engine.features.refusal(level, f"the option {option}")):
            raise RpcError(Status.FAILED_PRECONDITION, problem)


def leader_hint(engine: Engine, replica: int | None = None) -> str:
    """Return a suffix for an error message that names ``replica`` or else the leader; empty if there is none."""
    leader, main = engine.leader(replica)
    address = engine.listeners.for_caller(leader, main)
    return f"; ask the leader, replica {leader} at {address}" if leader else ""


def _rejection_error(engine: Engine, refused: RejectRequest, status: Status = Status.FAILED_PRECONDITION) -> RpcError:
    hint = leader_hint(engine, refused.hint)
    if not refused.definite:
        return RpcError(
            Status.UNAVAILABLE,
            f"this replica lost its leadership while the change was being decided; it may still take effect: check the "
            f"status before retrying{hint}",
        )
    return RpcError(status, f"the configuration was not changed: {refused.reason}{hint}")


def _not_changed(problem: str) -> RpcError:
    return RpcError(Status.FAILED_PRECONDITION, f"{problem}; nothing was changed")
