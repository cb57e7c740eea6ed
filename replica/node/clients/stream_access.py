"""Keeps the grant of each client stream current, and sessions private to their owners.

Grants are refreshed as soon as an auth change is applied, before any later read or watch event is answered, so a
request needs no lookup. A periodic refresh covers expiry, the token file and a replica that is cut off.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from replica.client.errors import SynodError
from replica.kv.auth.records import GATEWAY_PRINCIPAL, SYSTEM_PRINCIPAL
from replica.kv.auth.rights import interval_denial, with_protected_keys
from replica.wire import typed as wire

from .access import AccessDenied, Grant
from .access_control import OWN_MACHINE_ONLY
from .backend import Backend
from .stream import ClientStream
from .watches import Watches


class StreamAccess:
    """Applies a replica's access control to its streams."""

    def __init__(self, backend: Backend, watches: Watches) -> None:
        self._access = backend.access
        self._watches = watches

    def identify(self, stream: ClientStream) -> bool:
        """Authenticate a stream by the applied state. Return False if it needs `authenticate`."""
        if stream.credentials is None:
            trusted = GATEWAY_PRINCIPAL if stream.gateway else SYSTEM_PRINCIPAL
            stream.principal = trusted if self._access.required else b""
            return True
        try:
            _set_grant(stream, self._access.identify_client(stream.credentials))
        except AccessDenied:
            return False
        return True

    async def authenticate(self, stream: ClientStream) -> None:
        """Authenticate a stream, which may take a password hash or a read barrier. A failure sets its ``refusal``."""
        assert stream.credentials is not None
        try:
            _set_grant(stream, await self._access.authenticate_client(stream.credentials))
        except AccessDenied as denied:
            stream.refusal = denied.code, str(denied)
        except SynodError as error:
            stream.refusal = wire.Code.UNAVAILABLE, error.reason

    def refresh(self, stream: ClientStream) -> tuple[wire.Code, str] | None:
        """Update a stream's grant, and end the watches that it no longer covers. Return why the stream must end."""
        previous = stream.grant
        if stream.credentials is not None and stream.credentials.remote and not self._access.required:
            return wire.Code.UNAUTHENTICATED, OWN_MACHINE_ONLY
        if previous is None:
            if not self.identify(stream):
                # Only a handshake can verify a password, so a client that has sent one must try again, not give up.
                # If a follower forwards the stream, only the follower knows what the client has sent.
                client = stream.credentials
                may_have_secret = client is not None and (client.token or client.forwarded)
                code = wire.Code.UNAVAILABLE if may_have_secret else wire.Code.UNAUTHENTICATED
                return code, "authentication was enabled: reconnect"
        else:
            try:
                _set_grant(stream, self._access.refresh(previous))
            except AccessDenied as denied:
                self._access.audit(previous, denied, "Attach")
                return denied.code, str(denied)
        if stream.grant is not None and (previous is None or stream.grant.rights != previous.rights):
            self._watches.end_denied(stream, partial(self.check_watch, stream))
        return None

    def refresh_all(self, streams: Iterable[ClientStream]) -> None:
        """Run `refresh` on the established streams, and end those that fail it."""
        cut_off, required = self._access.cut_off, self._access.required
        current: dict[bytes, Grant] = {}  # thousands of streams share a few principals, which are checked once
        for stream in streams:
            if stream.ended or not (required or cut_off or stream.principal):
                continue
            if stream.grant is not None and current.get(stream.principal) is stream.grant:
                continue
            if stream.credentials is None:
                self.identify(stream)
            elif stream.forwarded and not (cut_off or (stream.grant and stream.grant.file_entry)):
                continue  # the leader ends it, after its last responses
            elif stream.handshake_done or stream.forwarded:
                refusal = (wire.Code.UNAVAILABLE, self._access.cut_off_reason) if cut_off else self.refresh(stream)
                if refusal is not None:
                    self._watches.detach(stream)
                    stream.close(*refusal)
                elif stream.grant is not None and current.setdefault(stream.principal, stream.grant) == stream.grant:
                    stream.grant = current[stream.principal]

    def check_watch(self, stream: ClientStream, first: bytes, last: bytes) -> tuple[wire.Code, str] | None:
        """Return why the stream may not watch ``[first, last)``, or None if it may."""
        if stream.grant is None:
            return None
        if not (reason := interval_denial(with_protected_keys(stream.grant.rights), "read", first, last)):
            return None
        self._access.audit_log.record_denial(stream.grant.label, "Watch", reason, **stream.grant.names)
        return wire.Code.PERMISSION_DENIED, reason


def _set_grant(stream: ClientStream, grant: Grant | None) -> None:
    stream.grant, stream.principal = grant, b"" if grant is None else grant.principal


def verify_session_owner(backend: Backend, stream: ClientStream, session: int) -> bool:
    """End a stream that claims another client's session, and return False then.

    A session that this replica has not applied yet stays unverified, and must be checked again before each use.
    """
    machine = backend.state.ordered
    stream.session_unverified = False
    if stream.credentials is None or machine is None:
        return True
    owner = machine.sessions.owners.get(session)
    if owner is None:
        stream.session_unverified = session not in machine.sessions or stream.grant is not None
    elif stream.grant is not None and owner != stream.grant.rights.subject:
        message = f"session {session} belongs to another client"
        backend.access.audit_log.record_denial(stream.grant.label, "Attach", message, **stream.grant.names)
        stream.close(wire.Code.SESSION_UNKNOWN, message)
        return False
    return True
