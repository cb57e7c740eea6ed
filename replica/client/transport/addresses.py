"""Seed endpoints of a client, from its URL or from an endpoints file.

Replicas send their clients the member list whenever it changes. A client that was disconnected for long may find all
those members gone, and falls back on its seeds: addresses, DNS names that are resolved on each attempt (a headless
service, a load balancer), or with ``@FILE`` a file that is reloaded when it changes.

The file lists endpoints separated by commas or whitespace; ``#`` starts a comment. The tool that changes the membership
should update it. ``synod cluster`` maintains one, ``endpoints``, in the cluster directory.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from replica.client.errors import InvalidArgument
from replica.files.textfiles import TextFileError, read_text

FILE_SIGN: Final = "@"

FILE_BYTES_MAX: Final = 1 << 20
"""A larger file cannot be an endpoint list."""


class Addresses:
    """The current seed endpoints of a URL."""

    def __init__(self, url: str, parse: Callable[[str], tuple[str, ...]]) -> None:
        """``parse`` parses ``host:port,host:port``. Raises `InvalidArgument`, also if the file is unreadable."""
        self._parse = parse
        text = url.removeprefix("synod://").strip()
        self._file = Path(text.removeprefix(FILE_SIGN)).expanduser() if text.startswith(FILE_SIGN) else None
        self._stamp: tuple[int, int, int] | None = None
        if self._file is None:
            self._endpoints = parse(url)
            return
        try:
            self._endpoints = self._read(self._file)
        except OSError as error:
            raise InvalidArgument(f"endpoints: {self._file} cannot be read: {error.strerror or error}") from None

    def now(self) -> Sequence[str]:
        """Return at least one endpoint. If the file is missing or invalid, keep the last valid list."""
        if self._file is not None:
            try:
                self._endpoints = self._read(self._file)
            except (OSError, InvalidArgument):
                return self._endpoints
        return self._endpoints

    def _read(self, path: Path) -> tuple[str, ...]:
        found = path.stat()
        stamp = found.st_mtime_ns, found.st_size, found.st_ino
        if stamp == self._stamp:
            return self._endpoints
        if found.st_size > FILE_BYTES_MAX:
            raise InvalidArgument(f"endpoints: {path} has more than {FILE_BYTES_MAX} bytes: not a list of endpoints")
        try:
            text = read_text(path)
        except TextFileError as error:
            raise InvalidArgument(f"endpoints: {error}") from None
        words = [word for line in text.splitlines() for word in line.partition("#")[0].replace(",", " ").split()]
        try:
            endpoints = self._parse(",".join(words))
        except InvalidArgument as error:
            raise InvalidArgument(f"endpoints: {path}: {error.reason}") from None
        self._stamp = stamp
        return endpoints
