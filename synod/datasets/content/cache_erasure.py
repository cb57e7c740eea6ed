"""Removes what this machine's data cache holds of purged versions."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import suppress

from synod.datasets.content.cache import TEAM_CACHES, Cache, default_cache_directory
from synod.datasets.content.reading.download_target import cached_download, is_receipt
from synod.datasets.content.reading.fileset import FileSet
from synod.filestore.errors import ContentError


def erase_cached(versions: Sequence[FileSet | None]) -> None:
    """Remove the versions' blocks and downloads, and all that was computed from any data. Raises `OSError`.

    The key of a cached table or note does not say which versions went into it, so all of them go, and are computed
    again on demand. So do all blocks if the files of a version are unknown, for which None stands.
    """
    known = [each for each in versions if each is not None and _is_listed(each)]
    for cache in _caches():
        if len(known) < len(versions):
            cache.remove_all_blocks()
        for stored in known:
            for file in stored.manifest.files:
                cache.remove(block.digest for block in file.blocks)
            with suppress(FileNotFoundError):
                shutil.rmtree(cached_download(cache, stored))
        cache.remove_computed(keep_note=is_receipt)


def _is_listed(stored: FileSet) -> bool:
    try:
        return bool(stored.manifest.files)
    except ContentError:
        return False


def _caches() -> list[Cache]:
    """Return this user's cache, and those of the teams that a console has served here."""
    top = default_cache_directory()
    return [Cache(each) for each in (top, *top.glob(f"{TEAM_CACHES}/*")) if each.is_dir()]
