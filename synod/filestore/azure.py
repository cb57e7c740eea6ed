"""The Azure driver: adlfs with literal names, bounded uploads, and errors that are not taken for missing files."""

from __future__ import annotations

from typing import Any, Final

from adlfs import AzureBlobFileSystem

REQUESTS_PER_TRANSFER: Final = 8
"""Each holds a block in memory. By default, adlfs makes as many as the limit of open files allows."""


class LiteralAzureFileSystem(AzureBlobFileSystem):  # type: ignore[misc]
    """Takes paths as ``container/name``. adlfs parses them as URLs, which makes ``a#1`` and ``a#2`` one blob."""

    @classmethod
    def like(cls, system: AzureBlobFileSystem) -> LiteralAzureFileSystem:
        """Return the driver with the account and credentials of ``system``."""
        return cls(**{"max_concurrency": REQUESTS_PER_TRANSFER, **system.storage_options})

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        return [each.lstrip("/") for each in path] if isinstance(path, list) else path.lstrip("/")

    def split_path(self, path: str, *_arguments: Any, **_options: Any) -> tuple[str, str, None]:
        """Return the container and the blob. ``?versionid=`` is part of the name."""
        container, _, blob = path.lstrip("/").partition("/")
        return container, blob, None

    async def _isfile(self, path: str) -> bool:
        """Unlike adlfs, raise if the service fails: ``find`` would report that a file is not there."""
        try:
            return bool((await self._info(path))["type"] == "file")
        except FileNotFoundError:
            return False
