"""MLflow's UI shows an image of a step only through its thumbnail. An image that has none serves as its own."""

from __future__ import annotations

from synod.console.artifacts.root import Entry
from synod.metadata.assets.media_names import THUMBNAIL, find_missing_thumbnails, parse_media_name


def with_thumbnails(directory: str, entries: list[Entry]) -> list[Entry]:
    """Add the missing thumbnails to the listing of a directory in a run's tree."""
    if directory != "images":
        return entries
    sizes = {f"images/{entry.name}": entry.size for entry in entries if not entry.is_directory}
    added = [
        Entry(path.removeprefix("images/"), sizes[image]) for path, image in find_missing_thumbnails(sizes).items()
    ]
    return sorted([*entries, *added], key=lambda entry: entry.name) if added else entries


def original_of(path: str) -> str | None:
    """Return the image whose thumbnail a path in a run's tree names, or None if it names none."""
    name = parse_media_name(path)
    if name is None or name.kind != "images" or not name.is_thumbnail:
        return None
    return path.replace(f"{THUMBNAIL}.", ".")
