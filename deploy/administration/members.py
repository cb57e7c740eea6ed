"""Membership client: inspects and changes the members and protocol of any running cluster through the admin service.

One live replica's client address is enough to discover the rest. Nothing is started, stopped or written locally.
Changes are idempotent: success is determined from the observed membership, so a lost response is harmless.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import msgspec

from deploy.administration import admin
from deploy.administration.messages import admin_pb2

STATUS_TIMEOUT_S: Final = 2.0

LEADER_TIMEOUT_S: Final = 10.0
"""Time to wait for a leader; an election takes a fraction of it."""

REPLICAS_MAX: Final = 64

POLL_S: Final = 0.05


class ChangeRejected(Exception):
    """The membership change or protocol switch was definitely rejected."""


class ChangeInDoubt(Exception):
    """The outcome of the membership change or protocol switch is unknown."""


class ProtocolSwitch(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a protocol switch."""

    epoch: int
    protocol: str
    options: dict[str, int | float | str | bool]
    """The options that are set explicitly, including those that were kept."""
    previous_protocol: str
    changed: bool
    """False if the cluster already had this protocol and these options."""
    pause_s: float
    """Seconds from proposing the switch until the proposing replica accepted commands again; 0 if unknown."""
    serving: bool = True
    """False if the switch was made, but the proposing replica timed out waiting for the new protocol to serve."""


def crawl(
    endpoints: Sequence[str], fetch: Callable[[str], admin_pb2.StatusReply | None]
) -> dict[str, admin_pb2.StatusReply | None]:
    """Call ``fetch`` concurrently for ``endpoints``, and then for the members that are missing from the replies.

    Behind NAT an advertised address may lead nowhere or to another cluster. It is therefore not used for a replica that
    has answered elsewhere, and a reply from another cluster counts as none.
    """
    found: dict[str, admin_pb2.StatusReply | None] = {}
    replies: list[admin_pb2.StatusReply] = []
    with ThreadPoolExecutor(max_workers=REPLICAS_MAX) as pool:
        pending = list(dict.fromkeys(endpoints))
        while pending:
            clusters = {reply.cluster for reply in replies}
            for endpoint, reply in zip(pending, pool.map(fetch, pending), strict=True):
                found[endpoint] = reply if reply is not None and (not clusters or reply.cluster in clusters) else None
            replies = [reply for reply in found.values() if reply is not None]
            reached = {reply.replica for reply in replies}
            named = [each.client_address for reply in replies for each in reply.members if each.replica not in reached]
            pending = [each for each in dict.fromkeys(named) if each and each not in found][: REPLICAS_MAX - len(found)]
    return found


class Members:
    """Membership client for the cluster at ``endpoints``.

    ``newcomer`` is the client address of a joining replica, which may be that of the member it replaces. Until it has
    the cluster's users and tokens, it may reject the caller's credential, and then counts as not responding.
    """

    def __init__(self, endpoints: Sequence[str], access: admin.Access = admin.OPEN, *, newcomer: str = "") -> None:
        self._newcomer = newcomer
        self._endpoints = list(dict.fromkeys(endpoints))
        self._access = access
        self._last_seen: dict[str, str] = {}
        """The cluster's name at each address where a member last answered."""

    def statuses(self) -> dict[str, admin_pb2.StatusReply]:
        """Return the status of each responding replica by address, following the member lists they report.

        The endpoints may lead only to a replica that has just been removed. Then the members seen before are asked.
        """
        found = {at: reply for at, reply in crawl(self._endpoints, self._status).items() if reply is not None}
        if not any(reply.members for reply in found.values()):
            clusters, others = {*self._last_seen.values()}, [at for at in self._last_seen if at not in self._endpoints]
            replies = crawl(others, self._status).items()
            found |= {at: reply for at, reply in replies if reply is not None and reply.cluster in clusters}
        self._last_seen = {at: reply.cluster for at, reply in found.items() if reply.members} or self._last_seen
        return found

    def _status(self, endpoint: str) -> admin_pb2.StatusReply | None:
        try:
            return admin.status(endpoint, timeout_s=STATUS_TIMEOUT_S, access=self._access)
        except admin.AdminError as error:
            if error.unreachable or (error.unauthenticated and endpoint == self._newcomer):
                return None
            raise

    def current(self) -> admin_pb2.StatusReply:
        """Return a member's status with the latest known epoch. Raises `AdminError`."""
        known = [reply for reply in self.statuses().values() if reply.members]
        if not known:
            raise admin.AdminError(f"no member answers at {', '.join(self._endpoints)}", unreachable=True)
        return max(known, key=lambda reply: reply.epoch)

    def address_of(self, replica: int, advertised: str) -> str:
        """Return the address at which ``replica`` responds; ``advertised`` if it does not."""
        return next((at for at, reply in self.statuses().items() if reply.replica == replica), advertised)

    def has(self, replica: int) -> bool:
        """Return True if ``replica`` is a member in the latest known epoch."""
        return any(member.replica == replica for member in self.current().members)

    def leader(self, timeout_s: float = LEADER_TIMEOUT_S) -> tuple[int, str]:
        """Wait for a leader and return its id and client address. Raises `AdminError` on timeout."""
        return self._await(lambda reply: reply.leader == reply.replica, timeout_s, "no replica leads at the moment")

    def coordinator(self, leaving: int = 0, timeout_s: float = LEADER_TIMEOUT_S) -> tuple[int, str]:
        """Like `leader`, but without a leader return any ready member, preferably not ``leaving``."""
        return self._await(
            lambda reply: reply.leader in {0, reply.replica},
            timeout_s,
            "no replica leads at the moment, and none serves without a leader",
            leaving=leaving,
        )

    def _await(
        self, fits: Callable[[admin_pb2.StatusReply], bool], timeout_s: float, problem: str, *, leaving: int = 0
    ) -> tuple[int, str]:
        deadline = time.monotonic() + timeout_s
        while True:
            replies = self.statuses()
            found = [
                (reply.epoch, reply.replica != leaving, reply.decided, reply.replica, endpoint)
                for endpoint, reply in replies.items()
                if reply.ready and fits(reply)
            ]
            if found:
                return max(found)[3:]
            if time.monotonic() > deadline:
                raise admin.AdminError(problem + _describe_lost_majority(list(replies.values())), unreachable=True)
            time.sleep(POLL_S)

    def change(self, request: admin_pb2.ReplaceMemberRequest, timeout_s: float) -> None:
        """Commit a membership change, in two steps if necessary. Raises `ChangeRejected` or `ChangeInDoubt`."""
        from replica.consensus.interface import Reason

        deadline = time.monotonic() + timeout_s
        in_doubt = False
        problem = "no replica leads at the moment"
        while not self._is_applied(request):
            try:
                wait_s = max(0.0, min(LEADER_TIMEOUT_S, deadline - time.monotonic()))
                _, leader = self.coordinator(request.remove, wait_s)
            except admin.AdminError as error:
                problem = str(error)
                if time.monotonic() > deadline:
                    raise (ChangeInDoubt if in_doubt else ChangeRejected)(problem) from None
                continue
            try:
                if request.add:
                    request.catch_up_s = max(1.0, deadline - time.monotonic())
                reply = admin.replace_member(
                    leader, request, timeout_s=request.catch_up_s + admin.DECIDE_TIMEOUT_S, access=self._access
                )
                if not reply.unfinished:
                    return
                # With replicas down, the old member is needed for a quorum until the new one votes.
                address = self.address_of(request.add, request.client_address)
                self.wait_ready(address, max(1.0, deadline - time.monotonic()))
                continue
            except admin.AdminError as error:
                problem = str(error)
                in_doubt = in_doubt or error.unreachable
                # Only the message tells an election from a change that no leader would accept.
                deposed = f"was not changed: {Reason.NOT_LEADER}" in problem
                if not (in_doubt or deposed):
                    raise ChangeRejected(problem) from None
            if time.monotonic() > deadline:
                raise (ChangeInDoubt if in_doubt else ChangeRejected)(problem)
            time.sleep(POLL_S)

    def switch_protocol(
        self,
        name: str,
        options: Mapping[str, int | float | str | bool] | None = None,
        *,
        reset: bool = False,
        dry_run: bool = False,
        force: bool = False,
        timeout_s: float = admin.SWITCH_TIMEOUT_S,
    ) -> ProtocolSwitch:
        """Switch the cluster's protocol or its options. Raises `ChangeRejected` or `ChangeInDoubt`.

        Current options that the new protocol also has are kept, unless ``reset``. ``dry_run`` only makes the checks.
        ``force`` accepts very long timeouts.
        """
        from replica.node.config import parse_scalar, spell

        spelled = {option: spell(value) for option, value in (options or {}).items()}
        request = admin_pb2.SwitchProtocolRequest(
            protocol=name, options=spelled, reset_options=reset, dry_run=dry_run, force=force
        )
        before = self.current()
        reply = self._request_switch(request, time.monotonic() + timeout_s)
        # A retry finds nothing to change if an attempt with a lost reply has succeeded.
        lost_reply = not reply.changed and reply.epoch > before.epoch
        return ProtocolSwitch(
            epoch=reply.epoch,
            protocol=reply.protocol,
            options={option: parse_scalar(text) for option, text in sorted(reply.options.items())},
            previous_protocol=before.protocol if lost_reply else reply.previous_protocol,
            changed=reply.changed or lost_reply,
            pause_s=reply.pause_s,
            serving=dry_run or not reply.changed or reply.pause_s > 0,
        )

    def _request_switch(
        self, request: admin_pb2.SwitchProtocolRequest, deadline: float
    ) -> admin_pb2.SwitchProtocolReply:
        in_doubt = False
        while True:
            address = ""
            try:
                _, address = self.coordinator(timeout_s=max(0.0, min(LEADER_TIMEOUT_S, deadline - time.monotonic())))
                left_s = max(1.0, deadline - time.monotonic())
                return admin.switch_protocol(address, request, timeout_s=left_s, access=self._access)
            except admin.AdminError as error:
                in_doubt = in_doubt or (error.unreachable and bool(address) and not request.dry_run)
                retry = error.aborted or (error.unreachable and (in_doubt or bool(address)))
                if not retry or time.monotonic() > deadline:
                    problem = str(error) if address or in_doubt else f"{error}; nothing was changed"
                    raise (ChangeInDoubt if in_doubt else ChangeRejected)(problem) from None
            time.sleep(POLL_S)

    def _is_applied(self, request: admin_pb2.ReplaceMemberRequest) -> bool:
        # Ids are never reused, so a removed replica cannot become a member again.
        return any(
            (not request.add or request.add in members) and request.remove not in members
            for reply in self.statuses().values()
            if (members := {member.replica for member in reply.members})
        )

    def wait_ready(self, endpoint: str, timeout_s: float) -> None:
        """Wait until the replica at ``endpoint`` is ready. Raises `AdminError`."""
        deadline = time.monotonic() + timeout_s
        while (reply := self._status(endpoint)) is None or not reply.ready:
            if time.monotonic() > deadline:
                what = "it does not answer" if reply is None else reply.problem
                raise admin.AdminError(f"the replica at {endpoint} is not ready: {what}", unreachable=True)
            time.sleep(POLL_S)


def _describe_lost_majority(replies: Sequence[admin_pb2.StatusReply]) -> str:
    """Return a clause for an error if no majority of the members answers and none is ready, and otherwise "".

    The caller cannot tell a member that is down from one that it cannot reach. A ready member does reach a quorum.
    """
    known = [reply for reply in replies if reply.members]
    if not known or any(reply.ready for reply in known):
        return ""
    members = {member.replica for member in max(known, key=lambda reply: reply.epoch).members}
    silent = sorted(members - {reply.replica for reply in replies})
    if 2 * len(silent) < len(members):
        return ""
    return (
        f"; too few members respond, with no answer from {', '.join(map(str, silent))}: start them or repair the "
        "network. They may still be serving behind a partition, so use `synod recover` only if their data is lost "
        "for good"
    )
