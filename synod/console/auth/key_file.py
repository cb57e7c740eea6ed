"""The keys that consoles share to encrypt cookies or the secrets of webhooks (with Fernet), and to sign CSRF tokens."""

from __future__ import annotations

import base64
import hmac
import logging
from pathlib import Path
from typing import Final

from cryptography.fernet import Fernet, InvalidToken, MultiFernet

from replica.client.errors import InvalidArgument

KEY_CHARACTERS_MIN: Final = 32

_LOG: Final = logging.getLogger(__name__)


class KeyFile:
    """A file with a key on each line, which is reloaded when it changes. The first encrypts, and all decrypt."""

    def __init__(self, path: str, purpose: str = "cookie") -> None:
        """Each purpose derives other keys from the same file. Raises `InvalidArgument` if the file is unusable."""
        self._path, self._purpose = Path(path), purpose
        self._stamp: object = None
        self._problem = ""
        try:
            self._load()
        except (OSError, ValueError) as error:
            raise InvalidArgument(f"cannot use the {purpose} key file {path}: {_describe(error)}") from None

    def refresh(self) -> None:
        """Reload the file if it has changed. If it is unusable, keep the previous keys."""
        try:
            self._load()
            self._problem = ""
        except (OSError, ValueError) as error:
            if self._problem != _describe(error):
                self._problem = _describe(error)
                _LOG.warning(
                    "cannot reload %s, keeping the previous %s keys: %s", self._path, self._purpose, self._problem
                )

    def encrypt(self, content: bytes) -> str:
        """Return the ciphertext. It has no padding, which a cookie would have to quote."""
        return self._fernet.encrypt(content).decode().rstrip("=")

    def decrypt(self, text: str, ttl_s: int | None) -> bytes | None:
        """Return the content; None if it is forged, expired, or from a key that was removed."""
        try:
            return self._fernet.decrypt(text + "=" * (-len(text) % 4), ttl_s)
        except (InvalidToken, ValueError):
            return None

    def _load(self) -> None:
        status = self._path.stat()
        if (stamp := (status.st_mtime_ns, status.st_size, status.st_ino)) == self._stamp:
            return
        keys = [key for line in self._path.read_bytes().splitlines() if (key := line.strip())]
        if min(map(len, keys), default=0) < KEY_CHARACTERS_MIN:
            raise ValueError(
                f"each line must be a key of at least {KEY_CHARACTERS_MIN} random characters, as from "
                "`openssl rand -hex 32`"
            )
        label = f"synod {self._purpose}".encode()
        derived = (base64.urlsafe_b64encode(hmac.digest(key, label, "sha256")) for key in keys)
        self._fernet = MultiFernet(list(map(Fernet, derived)))
        self.csrf_keys = [hmac.digest(key, b"synod csrf", "sha256") for key in keys]
        self._stamp = stamp


def _describe(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)
