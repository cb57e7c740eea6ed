"""The bootstrap marker: a record outside the data volume that a replica has had data.

``bootstrap`` outlives the first start in a file or a manifest. Other members refuse a founder that has lost its data,
but not if they have lost theirs too. So these rules keep it from founding the cluster a second time:

1. ``bootstrap`` formats a directory only if the marker is known to be absent. A failed read is no evidence.
2. The marker is created after the format, so a crash between the two is harmless, and before the replica serves.
3. A ConfigMap may be unreachable, which must not stop a running cluster from restarting. So only a founder that has
   never served waits for it, which `Marker.FOUNDING` records in its directory. Any other replica that lacks its marker,
   such as one of an earlier release, creates it in the background.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from replica.storage.disk.files import make_directory, write_file
from replica.storage.markers import Marker

from .config import NodeConfig
from .config.validation import CONFIG_MAP_MARKER
from .errors import BadDataDirectory

if TYPE_CHECKING:
    from .config_map_marker import ConfigMapMarker

LOST_DATA_REMEDY: Final = (
    "If its volume is not mounted, mount it. If its data is lost, replace the member (`synod member replace`), or "
    "restore a backup if no other member has data."
)


@dataclass(frozen=True, slots=True)
class FileMarker:
    """An empty file on another volume. Methods raise `OSError`."""

    path: Path

    remedy = "name a file in a directory that it can write to"

    def exists(self) -> bool:
        """Return True if the marker exists."""
        try:
            self.path.stat()
        except (FileNotFoundError, NotADirectoryError):
            return False
        return True

    def create(self) -> None:
        """Create the marker durably."""
        make_directory(self.path.parent)
        write_file(self.path, b"")

    def describe_deletion(self) -> str:
        """Return the step by which an operator deletes the marker."""
        return f"delete {self.path}"


def require_first_bootstrap(config: NodeConfig) -> None:
    """Raise `BadDataDirectory` unless ``bootstrap`` may format the empty data directory."""
    if not (config.bootstrap and config.bootstrap_marker):
        return
    marker = _marker_of(config)
    with _marker_errors(config, "the replica may have run before, so nothing was formatted"):
        if marker.exists():
            raise BadDataDirectory(
                f"{config.data} has no data, but this replica has run before, so nothing was formatted. "
                f"{LOST_DATA_REMEDY} To found a new, empty cluster, {marker.describe_deletion()}"
            )


def create_before_serving(config: NodeConfig) -> None:
    """Create the marker of an open data directory, unless that may wait. Raises `BadDataDirectory`."""
    if not config.bootstrap_marker:
        return
    marker, data = _marker_of(config), Path(config.data)
    with _marker_errors(config, "the replica has not started"):
        is_founding = bool(Marker.FOUNDING.read(data))
        if is_founding or isinstance(marker, FileMarker):
            _create_if_absent(marker)
        if is_founding:
            Marker.FOUNDING.clear(data)


def create_after_start(config: NodeConfig) -> None:
    """Create the marker that `create_before_serving` may have left out. Blocks, and raises `OSError`."""
    if not isinstance(marker := _marker_of(config), FileMarker):
        _create_if_absent(marker)


def _marker_of(config: NodeConfig) -> FileMarker | ConfigMapMarker:
    if found := CONFIG_MAP_MARKER.fullmatch(config.bootstrap_marker):
        from .config_map_marker import ConfigMapMarker  # HTTP and TLS are slow to import

        return ConfigMapMarker(found["name"], found["key"])
    return FileMarker(Path(config.bootstrap_marker))


def _create_if_absent(marker: FileMarker | ConfigMapMarker) -> None:
    if not marker.exists():
        marker.create()


@contextmanager
def _marker_errors(config: NodeConfig, outcome: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise BadDataDirectory(
            f"bootstrap_marker: {config.bootstrap_marker}: {error.strerror or error}; {outcome}: "
            f"{_marker_of(config).remedy}"
        ) from error
