"""Aligns a model's output positions with labels: by token with a tokenizer, else by checking that they are symbols."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import numpy as np

from synod.datasets.inspection.errors import WrongLabels, WrongShape
from synod.datasets.inspection.hypotheses import Hypotheses
from synod.datasets.inspection.records import (
    RAGGED,
    TOKENS,
    Array,
    Block,
    Grid,
    align_to_grid,
    describe_grid,
    rows_per_record,
)
from synod.datasets.inspection.tokens import Overlap, Pool, Tokenizer, Tokens

TRIALS: Final = 32
"""Number of records in which one symbol is replaced, to find which output position changes."""

TRIALS_MIN: Final = 3
AGREEMENT: Final = 0.75
"""At least `TRIALS_MIN` trials must get a response, and this fraction of responses must be at the replaced symbol."""


def token_rows(
    output: Any, tokens: Sequence[Tokens], source_name: str, *, pool: Pool | None, left_padded: bool
) -> tuple[Array, Grid]:
    """Turn a layer's output into one row per token or word, without padding and special tokens."""
    parts = [np.asarray(each) for each in output] if isinstance(output, list | tuple) else list(np.asarray(output))
    dimensions = {part.ndim for part in parts}
    if len(parts) != len(tokens) or dimensions not in ({1}, {2}):
        raise WrongShape(
            f"{source_name} returned {len(parts)} arrays of shape {parts[0].shape if parts else ()} for {len(tokens)} "
            "records; with a tokenizer a layer is (records, tokens, units) or (records, units)"
        )
    if dimensions == {1}:
        return np.stack(parts), ()
    padded = len({len(part) for part in parts}) == 1
    rows = []
    for part, each in zip(parts, tokens, strict=True):
        if len(part) < each.count or (len(part) > each.count and not padded):
            raise WrongShape(
                f"{source_name} returned {len(part)} positions for a record of {each.count} tokens (special tokens "
                "included): give the model's own tokenizer, with Tokenizer(..., max_tokens=) if the model truncates"
            )
        rows.append(_pooled(part[each.positions + (len(part) - each.count if left_padded else 0)], each.starts, pool))
    return np.concatenate(rows), (TOKENS,)


def _pooled(pieces: Array, starts: Array, pool: Pool | None) -> Array:
    ends = np.append(starts[1:], len(pieces))
    if pool == "mean":
        means = np.add.reduceat(pieces, starts, dtype=float) / (ends - starts)[:, None]
        return np.asarray(means, np.result_type(pieces, np.float32))
    if pool == "max":
        return np.asarray(np.maximum.reduceat(pieces, starts))
    chosen = ends - 1 if pool == "last" else starts
    return np.asarray(pieces[chosen])


def aligned_labels(
    hypotheses: Sequence[Hypotheses],
    labels: Sequence[tuple[Array, Grid]],
    tokenizer: Tokenizer | None,
    grid: Grid,
    block: Block,
) -> tuple[Array, Array]:
    """Return the labels of all hypotheses for the rows of a layer, and the number of rows of each record."""
    if grid != (TOKENS,) or tokenizer is None:
        return np.hstack(
            [align_to_grid(values, label_grid, grid, block) for values, label_grid in labels]
        ), rows_per_record(block, grid)
    tokens = tokenizer(block.records)
    parts = [
        _token_labels(each, values, label_grid, block, tokens, overlap=tokenizer.overlap)
        for each, (values, label_grid) in zip(hypotheses, labels, strict=True)
    ]
    return np.hstack(parts), np.array([len(each.spans) for each in tokens])


def _token_labels(
    hypotheses: Hypotheses, labels: Array, grid: Grid, block: Block, tokens: Sequence[Tokens], *, overlap: Overlap
) -> Array:
    """Turn labels of characters (or of records) into one row per token or word.

    A token gets the mean of a numeric hypothesis, and the class that most of its characters have.
    """
    if grid == ():
        return np.repeat(labels, [len(each.spans) for each in tokens], axis=0)
    if grid != (RAGGED,) or block.lengths is None:
        raise WrongShape(f"the labels are {describe_grid(grid)}; tokens need labels per record, character or word")
    begins = np.cumsum(block.lengths) - block.lengths
    start, end = np.concatenate([each.spans + begin for each, begin in zip(tokens, begins, strict=True)]).T
    # Every second segment of the reduction is a token; one more row makes the last end a valid index.
    borders = np.column_stack([start, end]).ravel()
    extended = np.concatenate([labels, labels[-1:]])
    if overlap == "exact":
        mixed = np.maximum.reduceat(extended, borders)[::2] != np.minimum.reduceat(extended, borders)[::2]
        if mixed.any():
            row, column = np.argwhere(mixed)[0]
            record = int(np.searchsorted(begins, start[row], side="right")) - 1
            token = block.records[record][start[row] - begins[record] : end[row] - begins[record]]
            raise WrongLabels(
                f"the hypothesis {hypotheses.names[column]!r} differs within the token {token!r:.40}; "
                "choose overlap='any', 'all' or 'first'"
            )
    found: Array = labels[start]
    if overlap in {"first", "exact"}:
        return found
    shares = np.add.reduceat(extended, borders, dtype=float)[::2] / (end - start)[:, None]
    if hypotheses.kind == "numeric":
        found = shares.astype(labels.dtype)
    elif hypotheses.kind == "categorical":
        # The first character breaks a tie.
        found = np.eye(labels.shape[1], dtype=np.uint8)[(shares + 1e-9 * found).argmax(axis=1)]
    else:
        found = (shares > 0 if overlap == "any" else shares == 1).astype(np.uint8)
    return np.asarray(found)


def require_symbol_positions(extract: Callable[[Any], Any], block: Block, layers: Mapping[Any, Any], name: str) -> None:
    """Reject padded output unless there is evidence that its positions are the symbols of the records.

    The shape cannot distinguish 32 characters from 32 padded tokens, so the model is called on a few modified records:
    its width must follow their length, or replacing a symbol must change the output at that symbol's position.
    """
    padded = [layer for layer, values in layers.items() if getattr(values, "ndim", 0) == 3]
    if block.lengths is None or not padded:
        return
    longest = int(block.lengths.max())
    records = [block.records[i] for i in np.argsort(-block.lengths, kind="stable")[:TRIALS]]
    positions = [len(record) - 1 - number % max(len(record) // 3, 1) for number, record in enumerate(records)]
    short = records[0][: max(longest // 2, 1)]
    shortened = _attempt(extract, [short, short])
    trials = None
    for layer in padded:
        width = layers[layer].shape[1]
        if width == longest and np.shape(shortened.get(layer, ()))[1:2] == (len(short),):
            continue
        if trials is None:
            changed = _replaced(records, positions, block.records)
            trials = [_attempt(extract, each) for each in (records, records, changed)]
        responds = _responds_in_place([each.get(layer) for each in trials], positions)
        if responds is False or (responds is None and width != longest):
            symbols = "characters" if isinstance(records[0], str) else "elements"
            raise WrongShape(
                f"the model {name!r}, layer {layer!r}, returned {width} positions for records of up to {longest} "
                f"{symbols}, and they do not appear to be those {symbols}. Specify tokenizer=<the model's "
                "tokenizer>, or tokenizer='characters', in Model(), torch_model() or onnx_model()"
            )


def _attempt(extract: Callable[[Any], Any], records: list[Any]) -> Mapping[Any, Any]:
    try:
        output = extract(records)
    except Exception:  # noqa: BLE001 - a model may reject modified records, which proves nothing
        return {}
    return output if isinstance(output, Mapping) else {"": output}


def _replaced(records: list[Any], positions: list[int], donors: Sequence[Any]) -> list[Any]:
    """Return copies of the records, each with the symbol at its position replaced by another from the data."""
    rng = np.random.default_rng(0)
    found = []
    for record, place in zip(records, positions, strict=True):
        symbol = record[place : place + 1]
        for donor in (donors[i] for i in rng.integers(len(donors), size=TRIALS).tolist()):
            at = int(rng.integers(len(donor)))
            if repr(donor[at : at + 1]) != repr(symbol) and type(donor) is type(record):
                symbol = donor[at : at + 1]
                break
        found.append(record[:place] + symbol + record[place + 1 :])
    return found


def _responds_in_place(outputs: list[Any], positions: list[int]) -> bool | None:
    """Return whether the output changed most at the replaced symbols, or None if the trials are inconclusive."""
    if any(each is None for each in outputs):
        return None
    before, again, after = (np.asarray(each, float) for each in outputs)
    if before.shape != after.shape or before.shape[1] <= max(positions):
        return False
    change = np.abs(after - before).sum(axis=2)
    # Only a change well above the model's own randomness is a response.
    responded = change.max(axis=1) > 3 * np.abs(again - before).sum(axis=2).max(axis=1)
    if responded.sum() < TRIALS_MIN:
        return None
    in_place = change[np.arange(len(positions)), positions] >= 0.5 * change.max(axis=1)
    return bool(in_place[responded].mean() >= AGREEMENT)
