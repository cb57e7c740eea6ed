"""Images as records: recognising them, their thumbnails, and the patch grid of a vision transformer."""

from __future__ import annotations

import math
from typing import Any, Final

import numpy as np

from synod.datasets.inspection.records import Array, Grid

CHANNELS: Final = (1, 3, 4)
THUMBNAIL_PIXELS: Final = 112
"""The longer side of a thumbnail, at most."""

PREFIX_TOKENS_MAX: Final = 8
"""Class, distillation and register tokens, which precede the patches."""


def image_size(records: Any) -> tuple[int, int] | None:
    """Return the height and width of an array of images that have their channels first or last."""
    shape = list(getattr(records, "shape", ()))[1:]
    if len(shape) == 3 and shape[0] in CHANNELS and (shape[0] <= shape[2] or shape[2] not in CHANNELS):
        return shape[1], shape[2]
    return (shape[0], shape[1]) if len(shape) == 3 and shape[2] in CHANNELS else None


def spatial_grid(records: Any, grid: Grid) -> tuple[int, int] | None:
    """Return the height and width of a layer's cells on its images. Any rows beyond those come first."""
    if len(grid) == 2:
        return (grid[0], grid[1]) if image_size(records) or getattr(records, "ndim", 0) == 3 else None
    if len(grid) != 1 or (size := image_size(records)) is None:
        return None
    for patches in range(grid[0], max(grid[0] - PREFIX_TOKENS_MAX - 1, 0), -1):
        # The model may resize the image, to a square or in proportion.
        height = round(math.sqrt(patches * size[0] / size[1])) or 1
        if patches % height == 0 and abs(patches / height * size[0] / size[1] - height) < 1:
            return height, patches // height
        if (side := math.isqrt(patches)) ** 2 == patches:
            return side, side
    return None


def thumbnail(records: Array, place: int) -> Array:
    """Return an image as (height, width, 3) bytes. Values of other types are stretched over that range."""
    image, size = records[place], image_size(records)
    pixels = image[..., None] if size is None else image if image.shape[:2] == size else np.moveaxis(image, 0, -1)
    pixels = pixels[..., :3]
    if pixels.dtype != np.uint8:
        pixels = np.nan_to_num(pixels.astype(float), posinf=0, neginf=0)
        pixels = 255 * (pixels - pixels.min()) / (np.ptp(pixels) or 1)
    step = -(-max(pixels.shape[:2]) // THUMBNAIL_PIXELS)
    for axis in (0, 1):
        starts = np.arange(0, pixels.shape[axis], step)
        counts = np.diff(starts, append=pixels.shape[axis]).reshape(-1, *[1] * (2 - axis))
        pixels = np.add.reduceat(pixels, starts, axis, dtype=float) / counts
    return np.broadcast_to(pixels.round().astype(np.uint8), (*pixels.shape[:2], 3))
