"""MLflow's UI shows an image of a step only through its thumbnail. An image that has none serves as its own."""

from __future__ import annotations

from synod.console.artifacts.root import Entry
from synod.metadata.assets.media_names import THUMBNAIL, parse_media_name


def with_thumbnails(directory: str, entries: list[Entry]) -> list[Entry]:
    """Add the missing thumbnails to the listing of a directory in a run's tree."""
    if directory != "images":
        return entries
    stems = {entry.name.rpartition(".")[0] for entry in entries}
    added = []
    for entry in entries:
        stem, _, extension = entry.name.rpartition(".")
        name = None if entry.is_directory else parse_media_name(f"{directory}/{entry.name}")
        if name and not name.is_thumbnail and "%" not in stem and stem + THUMBNAIL not in stems:
            added.append(Entry(f"{stem}{THUMBNAIL}.{extension}", entry.size))
    return sorted([*entries, *added], key=lambda entry: entry.name) if added else entries


def original_of(path: str) -> str | None:
    """Return the image whose thumbnail a path in a run's tree names, or None if it names none."""
    name = parse_media_name(path)
    if name is None or name.kind != "images" or not name.is_thumbnail:
        return None
    return path.replace(f"{THUMBNAIL}.", ".")
