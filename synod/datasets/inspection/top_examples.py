"""Top examples: the records with each unit's highest and lowest activations, collected in one streaming pass."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

import numpy as np

from synod.datasets.inspection.images import image_size, spatial_grid, thumbnail
from synod.datasets.inspection.records import RAGGED, TOKENS, Array, Grid, Records
from synod.datasets.inspection.score_matrix import Finding
from synod.datasets.inspection.tokens import Tokenizer

EXAMPLES: Final = 3
"""Records kept per unit and direction."""

CONTEXT: Final = 24
"""Rows kept on either side of the peak."""

EXCERPT_CHARACTERS_MAX: Final = 200
"""Excerpt length for a layer with one row per record."""


@dataclass(frozen=True, slots=True)
class Example:
    """A record with one of a unit's most extreme activations."""

    record: int
    """Its index in the data."""
    peak: float
    pieces: tuple[tuple[str, float], ...]
    """The text around the peak, each piece with a weight from 0 (the unit's mean) to 1 (its extreme)."""
    image: Array | None = field(default=None, compare=False, repr=False)
    """If the record is an image: its thumbnail, (height, width, 3) bytes."""
    activation_map: Array | None = field(default=None, compare=False, repr=False)
    """The same weights for each cell or patch of the image, if the layer has those."""


class TopRecords:
    """The most extreme records of each unit of a layer. Arrays are (highest and lowest, examples, units)."""

    def __init__(self, records: Records, tokenizer: Tokenizer | None, grid: Grid, units: int) -> None:
        self._records, self._tokenizer, self._grid = records, tokenizer, grid
        shape = 2, EXAMPLES, units
        self._peaks = np.full(shape, -np.inf)
        self._places, self._rows = np.zeros((2, *shape), np.intp)
        self._cells = spatial_grid(records.values, grid)
        self._width = 2 * CONTEXT + 1 if self._cells is None else self._cells[0] * self._cells[1]
        self._windows = np.zeros((*shape, self._width), float if self._cells is None else np.float32)
        self._mean: Array | None = None

    def add(self, activations: Array, lengths: Array, places: Array) -> None:
        """Update the top records with another block."""
        if self._cells is not None:  # without a transformer's class token, which has no place in the image
            units = activations.shape[1]
            activations = activations.reshape(len(lengths), -1, units)[:, -self._width :].reshape(-1, units)
            lengths = np.full(len(lengths), self._width)
        if self._mean is None:
            self._mean = activations.mean(axis=0, dtype=float)
        begins = np.cumsum(lengths) - lengths
        records = [activations[begin : begin + length] for begin, length in zip(begins, lengths, strict=True)]
        for side, sign in enumerate((1, -1)):
            peaks = np.array([each.max(axis=0) if sign > 0 else -each.min(axis=0) for each in records])
            kept = self._peaks[side]
            for _ in range(EXAMPLES):
                best, weakest, highest = peaks.argmax(axis=0), kept.argmin(axis=0), peaks.max(axis=0)
                # Copies of a record have the same peak, and would repeat an example.
                fresh = (highest > kept.min(axis=0)) & (kept != highest).all(axis=0)
                for unit in np.flatnonzero(fresh):
                    trace = records[best[unit]][:, unit]
                    row = int((sign * trace).argmax())
                    window = trace if self._cells else trace[max(row - CONTEXT, 0) : row + CONTEXT + 1]
                    at = side, weakest[unit], unit
                    self._peaks[at], self._places[at], self._rows[at] = highest[unit], places[best[unit]], row
                    self._windows[at][: len(window)] = window
                peaks[peaks == highest] = -np.inf

    def examples(self, finding: Finding) -> tuple[Example, ...]:
        """Return the examples of a finding's unit, the most extreme first."""
        assert self._mean is not None
        unit, side = int(finding.unit), int((finding.score or 0) < 0)
        sign, peaks, mean = 1 - 2 * side, self._peaks[side, :, unit], self._mean[unit]
        reach = peaks.max() - sign * mean
        found = []
        # Skip records whose peak is not beyond the unit's mean.
        for slot in (each for each in np.argsort(-peaks) if peaks[each] > sign * mean):
            weights = np.clip(sign * (self._windows[side, slot, unit] - mean) / reach, 0, 1)
            place, row = int(self._places[side, slot, unit]), int(self._rows[side, slot, unit])
            is_image = self._cells or image_size(self._records.values)
            image = thumbnail(self._records.values, place) if is_image else None
            heat = weights.reshape(self._cells) if self._cells else None
            found.append(Example(place, float(sign * peaks[slot]), self._pieces(place, row, weights), image, heat))
        return tuple(found)

    def _pieces(self, place: int, row: int, weights: Array) -> tuple[tuple[str, float], ...]:
        record = self._records.values[place]
        if self._grid == (TOKENS,) and self._tokenizer is not None:
            spans = self._tokenizer([record])[0].spans.tolist()
        elif self._grid == (RAGGED,):
            spans = [[i, i + 1] for i in range(min(len(record), row + CONTEXT + 1))]
        elif self._grid:
            return ((f"at position {tuple(map(int, np.unravel_index(row, self._cells or self._grid)))}", 0.0),)
        else:
            text = record if isinstance(record, str) else " ".join(map(str, np.ravel(record)[:CONTEXT]))
            return ((text[:EXCERPT_CHARACTERS_MAX] + "…" * (len(text) > EXCERPT_CHARACTERS_MAX), 0.0),)
        is_text, first = isinstance(record, str), max(row - CONTEXT, 0)
        shown = spans[first : row + CONTEXT + 1]
        pieces = [("…", 0.0)] if first else []
        done = shown[0][0]
        for (start, end), weight in zip(shown, weights.tolist(), strict=False):
            if end <= done:
                # Several tokens share one character or word.
                pieces[-1] = pieces[-1][0], max(pieces[-1][1], weight)
                continue
            if gap := record[done:start] if is_text else " " * bool(pieces):
                pieces.append((gap, 0.0))
            pieces.append((record[max(start, done) : end] if is_text else str(record[start]), weight))
            done = end
        return (*pieces, ("…", 0.0)) if done < len(record) else tuple(pieces)
