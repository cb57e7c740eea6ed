"""Password hashing with scrypt (RFC 7914), and the forms in which clients present their secrets.

Hashing blocks for about 0.1 s and takes 32 MiB, so it must not run on an event loop.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import os
import secrets
from typing import Final

from replica.kv.auth.records import PASSWORD_SCHEME

_BASIC: Final = "Basic "


def hash_password(password: str) -> str:
    """Return the salted hash of a password, as the cluster stores it."""
    return _hash(password, secrets.token_hex(16))


def verify_password(password: str, password_hash: str) -> bool:
    """Return True if the password has this hash. An empty hash matches nothing, and takes as long."""
    salt = password_hash.removeprefix(f"{PASSWORD_SCHEME}:").partition(":")[0]
    return hmac.compare_digest(_hash(password, salt), password_hash)


def _hash(password: str, salt: str) -> str:
    key = hashlib.scrypt(_encode(password), salt=bytes.fromhex(salt), n=1 << 15, r=8, p=1, maxmem=64 << 20, dklen=32)
    return f"{PASSWORD_SCHEME}:{salt}:{key.hex()}"


def new_token() -> str:
    """Return a token of 32 random bytes, which cannot be guessed and so needs no slow hash."""
    return secrets.token_hex(32)


def hash_token(token: str) -> str:
    """Return the digest of a token, as the cluster and token files store it."""
    return hashlib.sha256(_encode(token)).hexdigest()


def password_token(user: str, password: str) -> str:
    """Return a user's name and password in a form that is accepted wherever a token is.

    This is HTTP Basic authentication (RFC 7617), except that a colon in the name is sent as a zero byte.
    """
    return _BASIC + base64.b64encode(_encode(user).replace(b":", b"\0") + b":" + _encode(password)).decode()


def environment_token() -> str:
    """Return ``SYNOD_TOKEN``, or else the `password_token` of ``SYNOD_USER`` and ``SYNOD_PASSWORD``, or nothing."""
    user = os.environ.get("SYNOD_USER", "")
    return os.environ.get("SYNOD_TOKEN") or (user and password_token(user, os.environ.get("SYNOD_PASSWORD", "")))


def parse_password_token(token: str) -> tuple[str, str] | None:
    """Return the name and password in a `password_token`, or None for any other token."""
    if not token.startswith(_BASIC):
        return None
    try:
        decoded = base64.b64decode(token.removeprefix(_BASIC), validate=True)
    except ValueError:
        return None
    user, _, password = decoded.decode(errors="surrogateescape").partition(":")
    return user.replace("\0", ":"), password


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogateescape")  # arguments and environment variables need not be UTF-8
