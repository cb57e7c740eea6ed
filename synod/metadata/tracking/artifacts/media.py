"""The values of `Run.log` that are not numbers, and the files that they become."""

from __future__ import annotations

import math
import os
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from synod.metadata.assets.media_names import CAPTION_PROPERTY, MediaKind, MediaName
from synod.metadata.objects.params import to_text
from synod.metadata.tracking.artifacts.images import encode_png, figure_of, is_array, to_array

BINS: Final = 64
BINS_MAX: Final = 1024

IMAGES_MAX: Final = 256
"""Images under one key in one call. More than that are most likely a tensor of weights."""

CAPTION_CHARACTERS_MAX: Final = 1000

_SIGNATURES: Final = {b"\x89PNG": "png", b"\xff\xd8\xff": "jpg", b"GIF8": "gif", b"RIFF": "webp"}


@dataclass(frozen=True, slots=True)
class Image:
    """An image for `Run.log`, which needs this wrapper only for a caption, a file, bytes or nested lists.

    ``source`` is a Pillow image, a Matplotlib figure, the path or bytes of a PNG, JPEG, GIF or WebP file, or an array
    or tensor of height × width, with up to 4 channels last or first. Integers run from 0 to 255, and floats from 0 to
    1. Floats within 0.01 of that range are clipped. Otherwise the least value becomes black and the greatest white,
    and NaN black, with one warning for the key. Files keep their format, and MLflow's UI shows no JPEG or GIF by step.
    The console shows ``caption``, of up to 1,000 characters, below an image that is not in a table.
    An array of four dimensions is a batch, whose images all get the caption.
    """

    source: Any
    caption: object = None


@dataclass(frozen=True, slots=True)
class Histogram:
    """The distribution of an array, tensor or list of any shape, for `Run.log`. NaN and infinities are only counted.

    Args:
        bins: the number of bins of equal width, up to 1,024.
        counts: with ``edges`` and instead of ``values``, a histogram as `numpy.histogram` returns it.
    """

    values: Any = None
    bins: int = BINS
    counts: Any = None
    edges: Any = None


@dataclass(frozen=True, slots=True)
class Table:
    """A table for `Run.log`, which needs no wrapper for a pandas data frame.

    ``data`` is a data frame, a mapping of columns, or a list of rows. A row is a mapping, or a sequence with one cell
    for each of ``columns``. A cell may be an `Image`, a Pillow image or a Matplotlib figure.
    """

    data: Any
    columns: Sequence[str] | None = None


class MediaFile(NamedTuple):
    """A file to add to a run."""

    path: str
    content: bytes
    properties: Mapping[str, str] = {}


class MediaEncoder:
    """Turns the value of one key at one step into files. ``warn`` is called with each change that it has to make."""

    def __init__(self, key: str, step: int, time_ms: int, warn: Callable[[str], None]) -> None:
        self._key, self._step, self._time_ms, self._warn = key, step, time_ms, warn

    def encode(self, value: Any) -> list[MediaFile]:
        """Return the files. Raises `ValueError` or `TypeError`, or whatever the value's own library does."""
        if isinstance(value, Table):
            return self._table(value)
        if isinstance(value, Histogram):
            return [self._histogram(value)]
        if hasattr(value, "write_html"):  # Plotly
            return [self._file("figures", "json", value.to_json().encode())]
        if hasattr(value, "itertuples"):  # pandas
            return self._table(Table(value))
        if isinstance(value, Image) and getattr(value.source, "ndim", 0) == 4 and len(value.source):
            return self._images([Image(each, caption=value.caption) for each in value.source])
        if _is_image(value):
            return self._images([value])
        if isinstance(value, list | tuple) and value and (_is_image(value[0]) or getattr(value[0], "ndim", 0) > 1):
            return self._images(value)
        if not (is_array(value) or isinstance(value, list | tuple)):
            raise TypeError(f"a {type(value).__name__} is no number, image, figure, table or histogram")
        dimensions = getattr(value, "ndim", 1)
        if dimensions < 2:
            return [self._histogram(Histogram(value))]
        return self._images(value if dimensions == 4 else [value])

    def _file(self, kind: MediaKind, extension: str, content: bytes, position: int = 0) -> MediaFile:
        unique = f"{position:04x}{uuid.uuid4().hex[4:]}"  # so that the images of one call sort in their order
        return MediaFile(MediaName(kind, self._key, self._step, self._time_ms, unique, extension).path, content)

    def _images(self, images: Any) -> list[MediaFile]:
        if len(images) > IMAGES_MAX:
            raise ValueError(f"it has {len(images)} images, and the limit is {IMAGES_MAX}; is it a synod.Histogram?")
        return [
            self._file("images", *self._image(image), position)._replace(properties=self._caption(image))
            for position, image in enumerate(images)
        ]

    def _caption(self, image: Any) -> dict[str, str]:
        if not isinstance(image, Image) or image.caption is None:
            return {}
        if len(text := to_text(image.caption)) > CAPTION_CHARACTERS_MAX:
            self._warn(f"a caption is truncated to {CAPTION_CHARACTERS_MAX} characters")
        return {CAPTION_PROPERTY: text[:CAPTION_CHARACTERS_MAX]}

    def _image(self, image: Any) -> tuple[str, bytes]:
        source = image.source if isinstance(image, Image) else image
        if isinstance(source, str | os.PathLike):
            source = Path(source).expanduser().read_bytes()
        if not isinstance(source, bytes):
            return "png", encode_png(source, self._warn)
        if (extension := image_extension(source)) is None:
            raise ValueError("the file of an image must be a PNG, JPEG, GIF or WebP")
        return extension, source

    def _histogram(self, histogram: Histogram) -> MediaFile:
        return self._file("histograms", "json", encode_histogram(histogram))

    def _table(self, table: Table) -> list[MediaFile]:
        """Return the images in the cells, and then the table in the format of MLflow's ``log_table``."""
        files: list[MediaFile] = []

        def to_json(cell: Any) -> Any:
            if not _is_image(cell):
                return _plain(cell)
            extension, content = self._image(cell)
            files.append(
                MediaFile(path := f"table_images/{uuid.uuid4().hex}.{extension}", content, self._caption(cell))
            )
            return {"type": "image", "filepath": path, "compressed_filepath": path}

        columns, rows = _columns_and_rows(table)
        data = [list(map(to_json, row)) for row in rows]
        if not columns or any(len(row) != len(columns) for row in data):
            raise ValueError(f"a table needs columns, and each row one cell for each of the {len(columns)}")
        content = {"columns": [_plain(str(name)) for name in columns], "data": data}
        if labels := _row_labels(table.data):
            content["index"] = labels  # optional in pandas' "split" layout, which MLflow reads
        return [*files, self._file("tables", "json", msgspec.json.encode(content))]


def image_extension(content: bytes) -> str | None:
    """Return the extension for the bytes of an image file, or None if browsers would not show it."""
    return next((extension for start, extension in _SIGNATURES.items() if content.startswith(start)), None)


def encode_histogram(histogram: Histogram) -> bytes:
    """Return JSON with ``edges``, one fewer ``counts``, and ``non_finite``. Raises `ValueError`."""
    import numpy as np

    non_finite = 0
    if histogram.values is None:
        counts, edges = to_array(histogram.counts), to_array(histogram.edges)
        if counts.ndim != 1 or edges.shape != (len(counts) + 1,) or not np.isfinite([*counts, *edges]).all():
            raise ValueError("a histogram needs values, or finite counts and one more edge than counts")
        if (edges[1:] < edges[:-1]).any():
            raise ValueError("the edges of a histogram must ascend")
    else:
        if not 1 <= histogram.bins <= BINS_MAX:
            raise ValueError(f"a histogram has 1 to {BINS_MAX} bins, not {histogram.bins}")
        values = to_array(histogram.values)
        finite = values[np.isfinite(values)].astype("float64")
        non_finite = values.size - finite.size
        low, high = (finite.min(), finite.max()) if finite.size else (0.0, 0.0)
        # Unlike NumPy's own edges, these exist for equal values, and for a range that overflows.
        shares = np.linspace(0, 1, histogram.bins + 1)
        edges = np.unique((low * (1 - shares) + high * shares).clip(low, high))
        edges = edges if len(edges) > 1 else np.array([low, high])
        counts = np.histogram(finite, edges)[0]
    return msgspec.json.encode({"edges": edges.tolist(), "counts": counts.tolist(), "non_finite": non_finite})


def _is_image(value: Any) -> bool:
    return isinstance(value, Image) or hasattr(value, "getbands") or figure_of(value) is not None


def _index_is_data(frame: Any) -> bool:
    """Return True for an index that becomes columns: one with names or text, as after `groupby` or `describe`."""
    return any(frame.index.names) or frame.index.dtype.kind not in "iu"


def _row_labels(data: Any) -> list[Any]:
    """Return a data frame's row numbers if they are not 0, 1, 2 and so on, as after filtering or sorting."""
    if not hasattr(data, "itertuples") or _index_is_data(data):
        return []
    labels = list(map(_plain, data.index))
    return [] if labels == list(range(len(labels))) else labels


def _columns_and_rows(table: Table) -> tuple[list[Any], Iterator[Sequence[Any]]]:
    data, columns = table.data, None if table.columns is None else list(table.columns)
    if hasattr(data, "itertuples"):
        if _index_is_data(data):
            data = data.reset_index(allow_duplicates=True)
        return columns or list(data.columns), data.itertuples(index=False, name=None)
    if isinstance(data, Mapping):
        return columns or list(data), zip(*(data[name] for name in columns or data), strict=True)
    rows = list(data)
    if rows and all(isinstance(row, Mapping) for row in rows):
        names = columns or list(dict.fromkeys(name for row in rows for name in row))
        return names, ([row.get(name) for name in names] for row in rows)
    return columns or list(range(len(rows[0]) if rows else 0)), iter(rows)


def _plain(value: Any) -> Any:
    """Return a cell as JSON can hold it. Missing values and NaN are null, as pandas writes them."""
    if value is None or type(value).__name__ in {"NAType", "NaTType"}:
        return None
    if isinstance(value, str):
        return value.encode(errors="backslashreplace").decode()
    if isinstance(value, float):
        return str(float(value)) if math.isinf(value) else float(value)
    if type(value) in {bool, int}:
        return value
    if isinstance(value, Mapping):
        return {_plain(str(name)): _plain(inner) for name, inner in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_plain, value))
    if hasattr(value, "isoformat"):
        return value.isoformat()
    is_numeric = hasattr(value, "tolist") and getattr(getattr(value, "dtype", None), "kind", "") not in {"M", "m"}
    return _plain(value.tolist() if is_numeric else str(value))
