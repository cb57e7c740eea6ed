"""Gives a stored file a second location without a transfer: by a hard link, or by a copy on the server.

Each location can be removed without harm to the other. Only files that are never rewritten may be reused, because hard
links share their bytes.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from replica.files.atomic_files import flush_path
from synod.filestore.console_upload import answer_timeout_s
from synod.filestore.digests import matches
from synod.filestore.errors import ContentError
from synod.filestore.files import File
from synod.filestore.remote import modified_ms, stat
from synod.filestore.sources import Source

_COPYING_SCHEMES: Final = ("s3://", "s3a://", "memory://")
"""Their drivers take names literally, and return when the copy is complete."""


def reuse_file(stored: Source, target: Source, file: File, *, verified_ms: int = 0, fsync: bool = True) -> bool:
    """Make ``target`` a copy of ``stored``, in the same storage. If it returns False, the caller must send the bytes.

    The file is verified by its digest first. One in a bucket is not read for that if it has not been written since
    ``verified_ms``, because reading it would cost more than the upload that it saves.
    """
    with suppress(ContentError, OSError):
        if stored.path is not None and target.path is not None:
            if matches(stored, file):
                _link(stored.path, target.path, fsync=fsync)
                return True
        elif stored.console is not None and target.console is not None:
            params = {"source": stored.filesystem()[1][1:], "digest": file.digest}
            timeout_s = answer_timeout_s(file.size)
            target.console.call("PUT", "copy", target.filesystem()[1], params, timeout_s=timeout_s, rounds=1)
            return True
        elif _is_same_server(stored, target) and _is_intact_object(stored, file, verified_ms):
            (system, source_path), target_path = stored.filesystem(), target.filesystem()[1]
            target.retry(lambda: system.cp_file(source_path, target_path))
            return True
    return False


def _is_intact_object(stored: Source, file: File, verified_ms: int) -> bool:
    info = stat(stored)
    written_ms = modified_ms(stored, info)
    if written_ms % 1000 == 0:  # S3 rounds its times down to whole seconds
        written_ms += 999
    return info["size"] == file.size and (written_ms <= verified_ms or matches(stored, file))


def _is_same_server(stored: Source, target: Source) -> bool:
    is_direct = stored.console is None and target.console is None
    return is_direct and any(stored.uri.startswith(each) and target.uri.startswith(each) for each in _COPYING_SCHEMES)


def _link(stored: str, target: str, *, fsync: bool) -> None:
    os.makedirs(directory := os.path.dirname(target), exist_ok=True)
    os.utime(stored)  # garbage collection dates an upload that is not registered yet by its files
    os.link(stored, target)
    if fsync:
        flush_path(directory)
