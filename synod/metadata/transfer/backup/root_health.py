"""Whether a store's artifact root is there at all, and whether it still answers."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from synod.filestore.errors import AccessDenied, ContentError, NoData, Unavailable
from synod.filestore.sources import Source
from synod.metadata.assets.stored_files import StorageOptions, stat

OUTAGES_MAX: Final = 10
"""After this many files in a row were unavailable, the root's others are not tried. Each takes minutes to time out."""


class RootHealth:
    """What one backup has found out about the artifact root."""

    def __init__(self, root: str, options: StorageOptions) -> None:
        self._root, self._source = root, Source(root.removesuffix("/") or root, options)
        self._is_checked, self._outages = False, 0

    def check_once(self) -> str:
        """Return a problem if the root is missing or empty, at the first call only. Blocks.

        Nothing else would notice a lost volume: a backup reuses its copies without reading the originals, and the
        directory of a run does not exist until a file is uploaded.
        """
        if self._is_checked or self._source.console is not None:  # a console is not ready without its root
            return ""
        self._is_checked = True
        try:
            with suppress(AccessDenied, PermissionError):  # a team may read only its own directories
                stat(self._source)
                if self._source.path is not None and not os.listdir(self._source.path):
                    raise NoData
        except NoData:
            return f"the artifact root {self._root} is missing or empty, although the store has files there"
        except (ContentError, OSError) as error:
            return f"the artifact root {self._root} cannot be read: {error}"
        return ""

    @contextmanager
    def access(self, root: str) -> Iterator[None]:
        """Enclose the requests for one file or directory in a root. Raises `Unavailable` during an outage."""
        if root != self._root:
            yield
            return
        if self._outages >= OUTAGES_MAX:
            raise Unavailable(f"not tried, since {OUTAGES_MAX} files in a row were unavailable")
        try:
            yield
        except Unavailable:
            self._outages += 1
            raise
        self._outages = 0
