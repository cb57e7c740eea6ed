"""Images with their masks or annotations in parallel directories, such as ``images/1.jpg`` and ``labels/1.txt``."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

_DIRECTORY: Final = r"(?i)(?:^|(?<=[/_-]))({})(?=(?:[_-][^/]*)?/)"
_IMAGES: Final = re.compile(_DIRECTORY.format("images?|imgs?|jpegimages|pngimages"))
_COMPANIONS: Final = re.compile(_DIRECTORY.format("labels?|[a-z]*masks?|annotations?|segmentation[a-z]*|trimaps|gt"))
_STEM_SUFFIX: Final = re.compile(r"(?i)[_-](?:mask|label|seg|segmentation|gt)$")


class Pairing(NamedTuple):
    """The images of a directory, and the files that belong to them."""

    images: list[str]
    companions: dict[str, dict[str, str]]
    """For each kind of companion, such as ``masks``, the file of each image that has one."""
    unpaired: list[str]
    """The files in the directories of companions that belong to no image."""


def pair_files(names: Sequence[str], media: Sequence[str]) -> Pairing | None:
    """Pair files by their paths, apart from the directory that names their kind. None if there are no such pairs."""
    images: dict[str, list[str]] = {}
    for name in media:
        if (directory := _kind_directory(name)) is not None and directory.re is _IMAGES:
            images.setdefault(_sample_path(directory), []).append(name)
    if not images:
        return None
    companions: dict[str, dict[str, str]] = {}
    candidates = set()
    for name in names:
        if (directory := _kind_directory(name)) is None or directory.re is _IMAGES:
            continue
        candidates.add(name)
        path = _sample_path(directory)
        for image in images.get(path) or images.get(_STEM_SUFFIX.sub("", path), []):
            companions.setdefault(directory[1].lower(), {}).setdefault(image, name)
    if not companions:
        return None
    paired = {name for files in companions.values() for name in files.values()}
    return Pairing([name for name in media if name not in candidates], companions, sorted(candidates - paired))


def are_kinds(classes: Sequence[str]) -> bool:
    """Return True if directory names that were taken for classes include both images and their companions."""
    return all(any(pattern.search(f"{name}/") for name in classes) for pattern in (_IMAGES, _COMPANIONS))


def _kind_directory(name: str) -> re.Match[str] | None:
    """Return the last word of a path's directories that says what kind of file it is."""
    return max([*_IMAGES.finditer(name), *_COMPANIONS.finditer(name)], key=lambda word: word.start(), default=None)


def _sample_path(directory: re.Match[str]) -> str:
    path = directory.string
    return posixpath.splitext(path[: directory.start()] + path[directory.end() :])[0]
