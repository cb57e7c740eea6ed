"""What file storage needs of the driver for an artifact root behind a console."""

from __future__ import annotations

from typing import Any, Protocol

from synod.filestore.http_connections import HttpConnections


class ConsoleDriver(Protocol):
    """See `synod.datasets.content.storage.console_files.ConsoleFiles`, whose module the pickles of data sets name."""

    @property
    def connections(self) -> HttpConnections:
        """The connections for presigned requests."""

    @property
    def presigns(self) -> bool:
        """True if bytes should be exchanged with the bucket itself."""

    def pause_presigning(self) -> None:
        """Note that the bucket does not answer this machine."""

    def path_of(self, uri: str) -> str | None:
        """Return the path of a URI or a plain path, or None if it is not in the root."""

    def call(self, method: str, name: str, path: str, params: dict[str, Any] | None = None, **options: Any) -> Any:
        """Return the JSON result of a request about a path."""
