"""Browser sessions: what a cookie stands for, and the CSRF tokens that belong to it.

A *local* session lives in one console's memory, and its cookie is its id. With a cookie key a session is *shared*: its
cookie holds the id and the credential, encrypted, and the cluster records the id. Each request confirms that record, so
signing out also ends every copy of the cookie. A password never enters a cookie: it is exchanged for a login token.
"""

from __future__ import annotations

import hmac
import logging
import secrets
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
from cachetools import LRUCache

from replica.client import AsyncStore
from replica.client.auth import SignIns
from replica.client.errors import AuthChangeFailed, Unauthenticated, Unsupported
from replica.console.cookie_keys import CookieKeys
from replica.kv.operations import AuthFailure
from replica.passwords import parse_password_token

LOCAL_SESSIONS_MAX: Final = 1000
"""Beyond that, the least recently used must sign in again."""

SHARED_LIFETIME_S: Final = 12 * 3600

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


def new_session(token: str | None = None) -> Session:
    """Return a session with a fresh id."""
    identity = secrets.token_urlsafe(32)
    return Session(identity, identity, token)


class Sessions:
    """The sessions of one console."""

    def __init__(self, keys: CookieKeys | None) -> None:
        self._keys = keys
        self._own_csrf_key = secrets.token_bytes(32)
        self._local = LRUCache[str, Session](LOCAL_SESSIONS_MAX)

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

    async def begin(self, token: str, store: AsyncStore) -> Session:
        """Start a session with a credential that ``store`` uses. Its id is new, which prevents session fixation."""
        session = new_session(token)
        if self._keys is not None:
            try:
                await SignIns(store).add(session.id, SHARED_LIFETIME_S)
            except (Unsupported, AuthChangeFailed) as error:
                _LOG.warning("the cluster cannot record a sign-in, so it holds only at this console: %s", error.reason)
            else:
                if parse_password_token(token):
                    token = await _exchange_password(token, store)
                return Session(session.id, self._keys.encrypt(msgspec.msgpack.encode((session.id, token))), token)
        self._local[session.id] = session
        return session

    async def end(self, session: Session, store: AsyncStore) -> None:
        """End a session, whose credential ``store`` uses. Raises `SynodError` if a shared one may still be valid."""
        self._local.pop(session.id, None)
        if session.is_shared:
            with suppress(Unauthenticated, AuthChangeFailed):  # its credential has ended, or is no longer needed
                await SignIns(store).remove(session.id)

    def csrf_tokens(self, session: Session) -> list[str]:
        """Return the CSRF tokens that are valid for a session. The first is for new forms."""
        keys = [self._own_csrf_key] if self._keys is None else self._keys.csrf_keys
        return [hmac.digest(key, session.id.encode("utf-8", "surrogateescape"), "sha256").hex() for key in keys]


async def _exchange_password(credential: str, store: AsyncStore) -> str:
    """Return a login token for a `password_token`; or the latter, if it holds a token in place of the password."""
    try:
        return await store.auth.login(ttl_s=SHARED_LIFETIME_S)
    except AuthChangeFailed as error:
        if error.code != AuthFailure.PASSWORD_REQUIRED:
            raise
        return credential
