"""The names of *media*: the images, figures, tables and histograms that a run logs under a key, step by step. No I/O.

Each is an ordinary file of the run, named as MLflow's ``log_image(key=, step=)`` names an image:

    DIRECTORY/KEY+step+STEP+timestamp+MILLISECONDS+UNIQUE.EXTENSION

In ``KEY``, a slash is ``~``. A character that MLflow does not allow there, unless it is a letter, is ``=`` and the two
hexadecimal digits of each of its bytes.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any, Final, Literal, NamedTuple, TypeAlias
from urllib.parse import unquote

from synod.metadata.model import RESERVED
from synod.metadata.model.errors import InvalidValue

MediaKind: TypeAlias = Literal["images", "figures", "tables", "histograms"]
"""Each is also the name of a directory."""

STEP_PROPERTY: Final = RESERVED + "step"
"""The custom property of a file that `Run.log` has stored: its step."""

CAPTION_PROPERTY: Final = RESERVED + "caption"
"""The custom property of an image with its caption."""

KEY_BYTES_MAX: Final = 140
"""With the rest of the name, this is as much as file systems take."""

THUMBNAIL: Final = "+compressed"
"""Precedes the extension of the copy of an image that MLflow's UI shows first."""

_NAME: Final = re.compile(
    r"(images|figures|tables|histograms)/([^/+%]+)[+%]step[+%](-?[0-9]{1,19})[+%]timestamp[+%](-?[0-9]{1,19})[+%]"
    r"([^/+%.]+)([+%]compressed)?\.([a-z]+)"
)  # older clients of MLflow separate the parts with %, and write # for a slash


class MediaName(NamedTuple):
    """The parts of a name."""

    kind: MediaKind
    key: str
    step: int
    time_ms: int
    unique: str
    extension: str
    is_thumbnail: bool = False

    @property
    def path(self) -> str:
        """The name in the run's tree. Raises `InvalidValue` if the key is too long."""
        key = re.sub(r"[^\w\-./ ]|^\.", lambda match: "=" + match[0].encode().hex("=").upper(), self.key)
        if len(key.encode()) > KEY_BYTES_MAX:
            raise InvalidValue(f"its name takes more than {KEY_BYTES_MAX} bytes")
        stem = f"{key.replace('/', '~')}+step+{self.step}+timestamp+{self.time_ms}+{self.unique}"
        return f"{self.kind}/{stem}{THUMBNAIL * self.is_thumbnail}.{self.extension}"


def parse_media_name(path: str) -> MediaName | None:
    """Return the parts of a name in a run's tree, or None if it is not that of media."""
    if (match := _NAME.fullmatch(path)) is None:
        return None
    kind, key, step, time_ms, unique, thumbnail, extension = match.groups()
    key = unquote(re.sub("[~#]", "/", key).replace("=", "%"))
    return MediaName(kind, key, int(step), int(time_ms), unique, extension, bool(thumbnail))  # type: ignore[arg-type]


def find_missing_thumbnails(paths: Collection[str]) -> dict[str, str]:
    """Return the path of each thumbnail that a run's tree lacks, with that of the image, which can serve as it."""
    stems, missing = {path.rpartition(".")[0] for path in paths}, {}
    for path in paths:
        name, (stem, _, extension) = parse_media_name(path), path.rpartition(".")
        if (
            name
            and name.kind == "images"
            and not name.is_thumbnail
            and "%" not in stem
            and stem + THUMBNAIL not in stems
        ):
            missing[f"{stem}{THUMBNAIL}.{extension}"] = path
    return missing


def step_of(path: str | None, custom: Mapping[str, Any]) -> int | None:
    """Return the step at which either client has logged a file, given its name and custom properties, or None."""
    if isinstance(step := custom.get(STEP_PROPERTY), int):
        return step
    return None if (name := parse_media_name(path or "")) is None else name.step
