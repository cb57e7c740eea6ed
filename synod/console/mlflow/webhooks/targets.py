"""Where webhooks may send, and the encryption of their URLs, secrets and answers."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from replica.client.errors import InvalidArgument
from synod.console.auth.key_file import KeyFile
from synod.console.settings import Settings
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.storage.webhook_records import Webhook

URL_CHARACTERS_MAX: Final = 2000

UNKNOWN_KEY: Final = (
    "This console's --webhook-key-file lacks the key that encrypted the webhook. Ask its operator to add that key, or "
    "set both the URL and the secret again."
)

_URL: Final = re.compile(
    r"(?P<scheme>https?)://(?P<host>[\w.-]+|\[[0-9a-f:]+\])(:(?P<port>\d{1,5}))?(?P<rest>[/?][!-~]*)?",
    re.ASCII | re.IGNORECASE,
)
"""Narrower than the standard, so that no HTTP library can find another host in a URL than this does."""

_DEFAULT_PORTS: Final = {"http": 80, "https": 443}


class Target(msgspec.Struct, frozen=True):
    """The confidential part of a webhook. For many services, the URL's path is a credential too."""

    url: str
    secret: str = ""


def origin_of(url: str) -> str:
    """Return a URL's scheme, host and port in one spelling, or an empty string if it is not a valid webhook URL."""
    match = _URL.fullmatch(url)
    if match is None or len(url) > URL_CHARACTERS_MAX:
        return ""
    scheme, host = match["scheme"].lower(), match["host"].lower()
    port = int(match["port"] or _DEFAULT_PORTS[scheme])
    if not 0 < port < 1 << 16:
        return ""
    return f"{scheme}://{host}" if port == _DEFAULT_PORTS[scheme] else f"{scheme}://{host}:{port}"


class Targets:
    """The allowed hosts and the keys of one console. Raises `InvalidArgument` if those settings are invalid."""

    def __init__(self, settings: Settings) -> None:
        self.origins = frozenset(map(_parse_host, settings.webhook_hosts))
        if self.origins and not settings.webhook_key_file:
            raise InvalidArgument(
                "--webhook-host needs --webhook-key-file, with which the secrets of webhooks are encrypted. Write the "
                "output of `openssl rand -hex 32` to a file, and give every console the same one"
            )
        self._keys = KeyFile(settings.webhook_key_file, "webhook") if settings.webhook_key_file else None

    def require_allowed(self, url: str) -> str:
        """Return the origin of a URL to which this console may send. Raises `MlflowError`."""
        origin = origin_of(url)
        if not origin:
            raise invalid(
                f"The URL of a webhook must have the form https://HOST[:PORT]/PATH, in at most {URL_CHARACTERS_MAX} "
                "ASCII characters, without spaces and without a user or password."
            )
        if origin not in self.origins:
            raise invalid(
                f"This console may not send to {origin}. Ask its operator to start it with "
                f"`--webhook-host {origin.removeprefix('https://')}`."
            )
        return origin

    def encrypt(self, prefix: bytes, identity: str, content: Target | str) -> str:
        """Encrypt a target or an answer for one webhook of one store. A copy of the result is useless in any other."""
        assert self._keys is not None
        self._keys.refresh()
        return self._keys.encrypt(msgspec.msgpack.encode((prefix, identity, content)))

    def decrypt(self, prefix: bytes, identity: str, encrypted: str) -> Target | str | None:
        """Reverse `encrypt`. Returns None if this console lacks the key."""
        if self._keys is None:
            return None
        self._keys.refresh()
        if (plain := self._keys.decrypt(encrypted, None)) is None:
            return None
        stored = msgspec.msgpack.decode(plain, type=tuple[bytes, str, Target | str])
        return stored[2] if stored[:2] == (prefix, identity) else None

    def find(self, prefix: bytes, webhook: Webhook) -> Target | None:
        """Return a webhook's target, or None if this console lacks the key."""
        target = self.decrypt(prefix, webhook.id, webhook.target)
        return target if isinstance(target, Target) else None

    def require(self, prefix: bytes, webhook: Webhook) -> Target:
        """Return a webhook's target, if this console may send to it. Raises `MlflowError`."""
        target = self.find(prefix, webhook)
        self.require_allowed(target.url if target else webhook.origin)
        if target is None:
            raise invalid(UNKNOWN_KEY)
        return target


def _parse_host(host: str) -> str:
    url = (host if "://" in host else f"https://{host}").removesuffix("/")
    match, origin = _URL.fullmatch(url), origin_of(url)
    if match is None or match["rest"] or not origin:
        raise InvalidArgument("--webhook-host takes HOST[:PORT] or http://HOST[:PORT], without a path or a wildcard")
    return origin
