"""Encodes arrays, tensors, Pillow images and Matplotlib figures as PNG. Only the libraries of the caller are used."""

from __future__ import annotations

import io
import struct
import zlib
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

CHANNELS: Final = {1: 0, 2: 4, 3: 2, 4: 6}
"""PNG's colour type for each number of channels."""

TOLERANCE: Final = 0.01
"""Floats this far outside 0 to 1 are rounding errors or the overshoot of a filter, and are clipped."""

COMPRESSION_LEVEL: Final = 3
"""The training waits for the compression, which at higher levels takes several times as long."""

_PNG_MODES: Final = frozenset({"1", "L", "LA", "P", "RGB", "RGBA", "I;16"})


def is_array(value: object) -> bool:
    """Return True for an array or a tensor of any library, and for a Pillow image."""
    return hasattr(type(value), "__array__") or hasattr(type(value), "__array_interface__")


def to_array(value: Any) -> Any:
    """Return a NumPy array of real numbers for a sequence, or a tensor on any device. Raises `ValueError`."""
    import numpy as np

    if hasattr(value, "detach"):  # PyTorch. NumPy lacks some of its floats, such as bfloat16
        value = value.detach().cpu()
        value = (value.float() if value.is_floating_point() and value.element_size() < 4 else value).numpy()
    array = np.asarray(value)
    if array.dtype.kind not in "biuf":
        if array.dtype.kind in "cSUMm":
            raise ValueError(f"it must hold real numbers, not {array.dtype}")
        array = array.astype("float64")
    return array


def encode_png(source: Any, warn: Callable[[str], None]) -> bytes:
    """Encode an image or a figure; `Image` has the rules. Raises `ValueError` or `TypeError`."""
    file = io.BytesIO()
    if hasattr(source, "getbands"):  # Pillow
        if source.mode in {"F", "I"}:
            return _encode_pixels(_to_pixels(source, warn))
        image = source if source.mode in _PNG_MODES else source.convert("RGBA" if "A" in source.mode[-1] else "RGB")
        image.save(file, format="png", compress_level=COMPRESSION_LEVEL)
    elif (figure := figure_of(source)) is not None:
        figure.savefig(file, format="png")
    else:
        return _encode_pixels(_to_pixels(source, warn))
    return file.getvalue()


def figure_of(source: Any) -> Any:
    """Return the figure of Matplotlib or seaborn that an object is, or is drawn on; None if there is none."""
    if hasattr(source, "savefig"):
        return source
    return source.figure if hasattr(source, "get_figure") and hasattr(source.figure, "savefig") else None


def _to_pixels(source: Any, warn: Callable[[str], None]) -> Any:
    """Return bytes in the shape height × width × channels."""
    import numpy as np

    image = to_array(source)
    shape = image.shape
    if image.ndim == 4 and len(image) == 1:
        image = image[0]
    if image.ndim == 2:
        image = image[:, :, None]
    elif image.ndim == 3 and len(image) in {1, 3, 4} and (hasattr(source, "detach") or shape[-1] not in CHANNELS):
        image = image.transpose(1, 2, 0)
    if image.ndim != 3 or image.shape[2] not in CHANNELS or not image.size:
        remedy = " (if it is a batch, log list(batch))" if image.ndim in {3, 4} and image.size else ""
        raise ValueError(f"an image has a height, a width and up to 4 channels, not the shape {shape}{remedy}")
    if image.dtype == np.uint8:
        return image
    top, tolerance = (1, TOLERANCE) if image.dtype.kind in "fb" else (255, 0)
    image = image.astype("float64")
    finite = image[np.isfinite(image)]
    if finite.size < image.size:
        warn("pixels that are NaN or infinite are drawn black or white")
    low, high = (finite.min(), finite.max()) if finite.size else (0, top)
    if low < -tolerance or high > top + tolerance:
        warn(f"its values run from {low:.4g} to {high:.4g}, not from 0 to {top}, so they are rescaled")
        low, high = (low, high) if low < high else (min(low, 0), max(high, 0))
    else:
        low, high = 0, top
    # Halved, so that the difference of the greatest floats does not overflow.
    scaled = (np.nan_to_num(image, nan=low).clip(low, high) / 2 - low / 2) / (high / 2 - low / 2)
    return (scaled * 255).round().astype("uint8")


def _encode_pixels(pixels: Any) -> bytes:
    height, width, channels = pixels.shape
    chunks = (
        b"IHDR" + struct.pack(">IIBBBBB", width, height, 8, CHANNELS[channels], 0, 0, 0),
        b"IDAT" + zlib.compress(b"".join(b"\x00" + row.tobytes() for row in pixels), COMPRESSION_LEVEL),
        b"IEND",
    )
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(each) - 4) + each + struct.pack(">I", zlib.crc32(each)) for each in chunks
    )


def sole_element(value: Any) -> Any:
    """Return the element of a list, array or tensor that has only one, and any other value as it is."""
    if isinstance(value, list | tuple) and len(value) == 1 and not isinstance(value[0], str | bytes):
        value = value[0]
    shape = getattr(value, "shape", None)
    if isinstance(shape, tuple) and all(size == 1 for size in shape) and hasattr(value, "item"):
        with suppress(TypeError, ValueError, RuntimeError):  # a symbolic tensor has no value
            return value.item()
    return value
