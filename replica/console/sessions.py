"""Browser sessions: what a cookie stands for, and the CSRF tokens that belong to it."""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections import OrderedDict
from typing import Final

import msgspec

LOCAL_SESSIONS_MAX: Final = 1000
"""Beyond that, the least recently used must sign in again."""


class Session(msgspec.Struct, frozen=True, array_like=True):
    """A browser, signed in or not."""

    id: str
    token: str | None = None
    """The credential; None before sign-in."""


class Sessions:
    """The sessions of one console."""

    def __init__(self) -> None:
        self._secret = secrets.token_bytes(32)
        self._local: OrderedDict[str, Session] = OrderedDict()

    def find(self, cookie: str) -> Session:
        """Return the session of a cookie, or else an anonymous one."""
        if (session := self._local.get(cookie)) is not None:
            self._local.move_to_end(cookie)
        return session or Session(cookie or secrets.token_urlsafe(32))

    def begin(self, token: str) -> Session:
        """Start a session with an accepted credential. Its id is new, which prevents session fixation."""
        session = Session(secrets.token_urlsafe(32), token)
        self._local[session.id] = session
        if len(self._local) > LOCAL_SESSIONS_MAX:
            self._local.popitem(last=False)
        return session

    def end(self, session: Session) -> None:
        """Forget a session's credential."""
        self._local.pop(session.id, None)

    def csrf_tokens(self, session: Session) -> list[str]:
        """Return the CSRF tokens that are valid for a session. The first is for new forms."""
        return [hmac.new(self._secret, session.id.encode("utf-8", "surrogateescape"), hashlib.sha256).hexdigest()]
