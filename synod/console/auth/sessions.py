"""Browser sessions: what a cookie stands for, and the CSRF tokens that belong to it.

A *local* session lives in one console's memory, and its cookie is its id. With a cookie key a session is *shared*: its
cookie holds the id and the credential, encrypted, and the cluster records the id. Each request confirms that record, so
signing out also ends every copy of the cookie. A password never enters a cookie: it is exchanged for a login token.

Signing out revokes a login that a console created for the session, and never a token that the visitor gave.
"""

from __future__ import annotations

import hmac
import logging
import secrets
import time
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
from cachetools import TTLCache

from replica.access.passwords import parse_password_token
from replica.client import AsyncStore
from replica.client.auth import SignIns
from replica.client.errors import AuthChangeFailed, Unauthenticated, Unsupported
from replica.kv.operations import AuthFailure
from synod.console.auth.key_file import KeyFile

LOCAL_SESSIONS_MAX: Final = 1000
"""Beyond that, the least recently used must sign in again."""

SHARED_LIFETIME_S: Final = 12 * 3600
"""From the sign-in, however much the session is used. A local session lasts as long."""

_OWN_LOGIN: Final = "login."
"""Begins the id of a session that owns its login. Consoles of release 0.5 could not read a cookie with a new field."""

_LOG: Final = logging.getLogger(__name__)
_contents: Final = msgspec.msgpack.Decoder(tuple[str, str])


class Session(NamedTuple):
    """A browser, signed in or not."""

    id: str
    cookie: str
    token: str | None = None
    """The credential; None before sign-in."""

    @property
    def is_shared(self) -> bool:
        """Whether every console with the cookie key accepts it, while the cluster has its record."""
        return self.cookie != self.id

    @property
    def owns_login(self) -> bool:
        """Whether the credential is a login that a console created for this session."""
        return self.token is not None and self.id.startswith(_OWN_LOGIN)


def new_session(token: str | None = None, *, owns_login: bool = False) -> Session:
    """Return a session with a fresh id."""
    identity = (_OWN_LOGIN if owns_login else "") + secrets.token_urlsafe(32)
    return Session(identity, identity, token)


class Sessions:
    """The sessions of one console."""

    def __init__(self, keys: KeyFile | None) -> None:
        self._keys = keys
        self._own_csrf_key = secrets.token_bytes(32)
        self._local = TTLCache[str, Session](LOCAL_SESSIONS_MAX, SHARED_LIFETIME_S, timer=_wall_clock)

    def find(self, cookie: str) -> Session:
        """Return the session of a cookie, or else an anonymous one."""
        if self._keys is not None:
            self._keys.refresh()
            if (content := self._keys.decrypt(cookie, SHARED_LIFETIME_S)) is not None:
                identity, token = _contents.decode(content)
                return Session(identity, cookie, token)
        if (session := self._local.get(cookie)) is not None:
            return session
        return Session(cookie, cookie) if cookie else new_session()

    async def begin(self, token: str, store: AsyncStore, *, owns_login: bool = False) -> Session:
        """Start a session with a credential that ``store`` uses. Its id is new, which prevents session fixation."""
        session = new_session(token, owns_login=owns_login)
        if self._keys is not None:
            try:
                return await _share(session, store, self._keys)
            except (Unsupported, AuthChangeFailed) as error:
                _LOG.warning("the cluster cannot record a sign-in, so it holds only at this console: %s", error.reason)
        self._local[session.id] = session
        return session

    async def end(self, session: Session, store: AsyncStore) -> None:
        """End a session, whose credential ``store`` uses. Raises `SynodError` if it or its login may still be valid."""
        self._local.pop(session.id, None)
        with suppress(Unauthenticated, AuthChangeFailed):  # its credential has ended, or is no longer needed
            if session.is_shared:
                await SignIns(store).remove(session.id)
            if session.owns_login:
                with suppress(Unsupported):  # below feature level 5, it can only expire
                    await store.auth.logout()

    def csrf_tokens(self, session: Session) -> list[str]:
        """Return the CSRF tokens that are valid for a session. The first is for new forms."""
        keys = [self._own_csrf_key] if self._keys is None else self._keys.csrf_keys
        return [hmac.digest(key, session.id.encode("utf-8", "surrogateescape"), "sha256").hex() for key in keys]


def _wall_clock() -> float:
    """Return the time of day, which unlike a monotonic clock also advances while a laptop sleeps."""
    return time.time()


async def _share(session: Session, store: AsyncStore, keys: KeyFile) -> Session:
    """Record a new session in the cluster, and return it with a cookie that holds no password."""
    if session.token and parse_password_token(session.token):
        try:
            session = new_session(await store.auth.login(ttl_s=SHARED_LIFETIME_S, all_roles=True), owns_login=True)
        except AuthChangeFailed as error:
            if error.code != AuthFailure.PASSWORD_REQUIRED:  # a token was given in place of the password
                raise
    await SignIns(store).add(session.id, SHARED_LIFETIME_S)
    return session._replace(cookie=keys.encrypt(msgspec.msgpack.encode((session.id, session.token))))
