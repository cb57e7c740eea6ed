"""Where a client begins, and what it can always go back to.

Replicas tell their clients who the members are, and again whenever that changes. A client that was away for long may
find none of those it was told of. Then it goes back to what it was given: addresses, names that are resolved anew each
time (a headless service, a load balancer), or with ``@FILE`` a file, which is read again when it has changed.

The file holds endpoints, separated by commas, spaces or lines; what follows a ``#`` is a remark. Whoever changes the
members writes it: a cluster's folder has one, ``endpoints``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from replica.client.errors import InvalidArgument
from replica.textfiles import TextFileError, read_text

__all__ = ["FILE_BYTES_MAX", "Addresses"]

FILE_SIGN: Final = "@"

FILE_BYTES_MAX: Final = 1 << 20
"""No list of replicas is longer; a file that is, is something else."""


class Addresses:
    """The endpoints of a URL, as they are now."""

    def __init__(self, url: str, parse: Callable[[str], tuple[str, ...]]) -> None:
        """``parse`` reads ``host:port,host:port``. Raises `InvalidArgument`, also for a file that cannot be read."""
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
        """At least one. A file that has gone or makes no sense any more leaves them as they were."""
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
            raise InvalidArgument(f"endpoints: {path} has more than {FILE_BYTES_MAX} bytes: it is no list of endpoints")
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
