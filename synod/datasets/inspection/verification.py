"""Verifies a finding by ablation, comparing the effect of its units with that of random units.

A high score shows that units carry information, not that the output depends on them. `verify` holds the units at a
constant, measures the effect on the output, and repeats that with random sets of as many other units of the layer.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final, Literal, TypeAlias, get_args

import numpy as np

from synod.datasets.inspection.alignment import aligned_labels
from synod.datasets.inspection.errors import InspectionError, WrongShape
from synod.datasets.inspection.hypotheses import as_hypotheses
from synod.datasets.inspection.layers import resolve
from synod.datasets.inspection.models import Model
from synod.datasets.inspection.records import TOKENS, Array, Block, Grid, Records, rows_of, rows_per_record
from synod.datasets.inspection.score_matrix import Finding

Replacement: TypeAlias = Literal["mean", "zero"]

LEVEL: Final = 0.05
"""The significance level: fewer than this fraction of random sets may match the effect of verified units."""


@dataclass(frozen=True, slots=True)
class Verification:
    """The effect of ablating some units, compared with that of equally large random sets of other units."""

    layer: str
    units: tuple[int, ...]
    effect: float
    random_effects: tuple[float, ...]

    @property
    def p_value(self) -> float:
        """The permutation p-value: the fraction of all sets, this one included, with at least this effect."""
        return (1 + self._reached) / (1 + len(self.random_effects))

    @property
    def verified(self) -> bool:
        """True if there is an effect, and fewer than 5 % of the random sets match or exceed it."""
        return self.effect > 0 and self._reached < LEVEL * len(self.random_effects)

    @property
    def _reached(self) -> int:
        return sum(each >= self.effect for each in self.random_effects)


def verify(
    model: Model,
    data: Any,
    units: Finding | Iterable[Finding | int],
    hypotheses: Any = None,
    *,
    layer: str | None = None,
    metric: Callable[[Array, Array], Any] | None = None,
    replacement: Replacement = "mean",
    draws: int = 39,
    sample: int = 128,
    seed: int = 0,
) -> Verification:
    """Ablate units, and compare the effect with that of random units.

    Args:
        model: a model that supports ablation.
        data: the records to sample from.
        units: findings of one layer, such as `Findings.top_units` returns, or unit numbers.
        hypotheses: the inspected hypotheses. The effect is then how much of the hypothesis is removed from the
            output: the drop in the distance between the mean outputs where it holds and where it does not (for a
            numeric hypothesis, in the length of the output's slope).
        layer: needed with unit numbers, if the model has several layers.
        metric: maps the model's output and its records' indices in the data to a score per record, where higher
            is better. The effect is then the drop of the mean score. With neither argument, it is the mean distance
            between the outputs with and without ablation.
        replacement: the constant that an ablated unit is held at: its mean over the sample, or zero.
        draws: the number of random sets, all different. A small layer may have fewer.
        sample: the number of records, drawn at random. The model runs ``draws + 3`` times on them.
        seed: seeds the sample and the random sets.
    """
    ablate = getattr(model, "ablate", None)
    if ablate is None:
        raise InspectionError(
            "this model cannot be ablated: use torch_model, onnx_model, sklearn_model or huggingface_model, "
            "or give Model(..., ablate=function)"
        )
    if replacement not in get_args(Replacement) or draws < 1 or sample < 1:
        raise InspectionError("replacement must be 'mean' or 'zero', and draws and sample at least 1")
    if replacement == "mean" and model.behaviour != "activation":
        raise InspectionError("the mean of a unit needs a model with behaviour='activation'; or use replacement='zero'")
    if metric is not None and hypotheses is not None:
        raise InspectionError("give a metric or hypotheses, not both: a metric chooses its own records")
    given = [units] if isinstance(units, Finding | int) else list(units)
    findings = [each for each in given if isinstance(each, Finding)]
    records = Records.of(data)
    records.check_columns(model.name, model.features)
    hypotheses = None if hypotheses is None else as_hypotheses(hypotheses)
    for each in hypotheses or ():
        each.require_records(len(records))
        records.check_index(each.names[0], each.index)
    block = next(records.blocks(sample, seed))
    layers = model.activations(block)
    named = {each.layer for each in findings} | ({layer} if layer is not None else set()) or set(layers)
    if len(named) != 1:
        raise InspectionError(f"the units must be in one layer, not in {sorted(named)!r:.400}: choose with layer=")
    (name,) = named
    if name not in layers:
        resolve([name], layers, model.name)
    rows = layers[name][0]
    chosen = _unit_numbers(given, rows.shape[1])
    values = rows.mean(axis=0, dtype=float) * (replacement == "mean")
    batches = list(model.batches(block))

    def outputs(ablated: Array) -> Iterable[Array]:
        return (np.asarray(ablate(model.inputs(block, batch), name, ablated, values[ablated])) for batch, _ in batches)

    if metric is not None:

        def score(ablated: Array) -> float:
            pairs = zip(outputs(ablated), batches, strict=True)
            scores = [np.ravel(metric(output, block.places[batch])) for output, (batch, _) in pairs]
            return float(np.concatenate(scores).mean())

        baseline = score(chosen[:0])

        def effect(ablated: Array) -> float:
            return baseline - score(ablated)

    else:

        def output_rows(ablated: Array) -> Iterable[tuple[Array, Grid]]:
            for output, (_, tokens) in zip(outputs(ablated), batches, strict=True):
                shaped, source_name = output[:, None] if output.ndim == 1 else output, f"the output of {model.name!r}"
                if tokens is not None:
                    yield model.token_rows(shaped, tokens, source_name)
                else:
                    yield rows_of(shaped.reshape(len(shaped), -1) if shaped.ndim > 3 else shaped, block, source_name)

        intact = list(output_rows(chosen[:0]))
        contrast = None
        if hypotheses is not None:
            contrast = _contrast(hypotheses, {each.hypothesis for each in findings}, model, intact[0][1], block)

        def separation(parts: Iterable[tuple[Array, Grid]], weights: Array) -> float:
            shares = np.split(weights, np.cumsum([len(each) for each, _ in intact])[:-1])
            slopes = [share.T @ output for share, (output, _) in zip(shares, parts, strict=True)]
            return float(np.linalg.norm(np.sum(slopes, axis=0)))

        def effect(ablated: Array) -> float:
            if contrast is not None:
                return separation(intact, contrast) - separation(output_rows(ablated), contrast)
            pairs = zip(output_rows(ablated), intact, strict=True)
            distances = [np.linalg.norm(after - before.astype(float), axis=1) for (after, _), (before, _) in pairs]
            return float(np.concatenate(distances).mean())

    controls = _random_sets(np.setdiff1d(np.arange(rows.shape[1]), chosen), len(chosen), draws, seed)
    effects = [effect(each) for each in (chosen, *controls)]
    if not np.isfinite(effects).all():
        raise InspectionError("the model's output or the metric is not finite, so the effects cannot be compared")
    return Verification(name, tuple(chosen.tolist()), effects[0], tuple(effects[1:]))


def _unit_numbers(given: list[Any], width: int) -> Array:
    numbers = [each.unit if isinstance(each, Finding) else each for each in given]
    if not numbers or not all(isinstance(each, int | np.integer) and 0 <= each < width for each in numbers):
        raise InspectionError(
            f"give at least one unit from 0 to {width - 1}, not {numbers!r:.200}; "
            "for a probe's finding, take findings.top_units(hypothesis)"
        )
    found = np.unique(numbers)
    if 2 * len(found) > width:
        raise InspectionError(f"{len(found)} of {width} units leave too few others to compare with; take at most half")
    return found


def _random_sets(others: Array, size: int, draws: int, seed: int) -> list[Array]:
    if math.comb(len(others), size) <= draws:
        return [np.array(each) for each in itertools.combinations(others, size)]
    rng = np.random.default_rng(seed)
    found: dict[bytes, Array] = {}
    while len(found) < draws:
        units = np.sort(rng.choice(others, size, replace=False))
        found[units.tobytes()] = units
    return list(found.values())


def _contrast(hypotheses: Any, wanted: set[str], model: Model, grid: Grid, block: Block) -> Array:
    """Return the weights (rows, hypotheses) whose product with the output is its regression slope on each label."""
    selected = [each for each in as_hypotheses(hypotheses) if not wanted or wanted & set(each.names)]
    if not selected:
        raise WrongShape(f"the hypotheses do not include those of the findings, {sorted(wanted)}")
    found = []
    for each in selected:
        labels, label_grid = each.labels(block, tokenized=grid == (TOKENS,))
        if grid == () and label_grid != ():
            # The output is per record: it counts if the hypothesis holds anywhere in the record.
            lengths = rows_per_record(block, label_grid)
            labels, label_grid = np.maximum.reduceat(labels, np.cumsum(lengths) - lengths), ()
        rows, _ = aligned_labels([each], [(labels, label_grid)], model.tokenizer, grid, block)
        found.append(rows[:, [not wanted or name in wanted for name in each.names]])
    given = np.hstack(found).astype(float)
    given = given[:, np.ptp(given, axis=0) > 0]
    if not given.size:
        raise InspectionError(f"the hypothesis is constant on the {len(block)} records drawn: raise sample=")
    centred = given - given.mean(axis=0)
    return np.asarray(centred / (centred**2).sum(axis=0))
