"""The inspection itself: which unit, or group of units, follows which hypothesis?

    findings = inspect(torch_model(net, ["rnn"]), texts, [words("SELECT", "WHERE"), rules(grammar)])
    for each in findings.strongest(10):
        print(each.unit, each.hypothesis, each.score)

The idea is that of DeepBase (Sellam and others, SIGMOD 2019): what one asks of a network is a query, and three things
make its answer quick. Each can be switched off, to see what it is worth, and none changes what a score means.

- *Merged*: the probes of all hypotheses are trained as one (`regression`).
- *Early*: a score is done when its interval is narrow enough, and so is the reading when all are (`resampling`).
- *Streaming*: activations are extracted block by block, as they are needed, and never lie in memory together. Probes
  read them several times; meanwhile they are in files (`shelf`).
"""

from __future__ import annotations

import dataclasses
import json
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

import numpy as np

from replica.datasets.inspection.alignment import aligned_labels
from replica.datasets.inspection.cache import ArrayStore, Cache, MemoryStore, TemporaryFileStore
from replica.datasets.inspection.errors import InspectionError, WrongShape
from replica.datasets.inspection.findings import Findings
from replica.datasets.inspection.hypotheses import Columns, Hypotheses, as_hypotheses
from replica.datasets.inspection.linear_probes import LinearProbe
from replica.datasets.inspection.measures import MEASURES
from replica.datasets.inspection.models import Model, as_models
from replica.datasets.inspection.probes import LogisticProbe
from replica.datasets.inspection.records import TOKENS, Array, Block, Grid, Records
from replica.datasets.inspection.resampling import AnalysisSchedule, discoveries
from replica.datasets.inspection.score_matrix import Sheet
from replica.datasets.inspection.scoring import AnyMeasure, LayerScores, applies
from replica.datasets.inspection.top_examples import TopRecords

BLOCK_RECORDS: Final = 512
"""Records that go through a model together."""

FIRST_BLOCKS: Final = 2
"""Blocks before the first look."""

NO_UNIT: Final = "none"
"""In the table, what a guess looks at."""

CACHE_FORMAT: Final = 2
"""Part of the key of cached activations. Those of format 1 may be misaligned or overwritten, and are not reused."""

Layers: TypeAlias = dict[str, tuple[Array, Grid]]
"""Activations as rows, and how they lie, by layer."""


def inspect(
    models: Any,
    data: Any,
    hypotheses: Any,
    measures: str | AnyMeasure | Iterable[str | AnyMeasure] | None = None,
    *,
    confidence: float = 0.95,
    merged: bool = True,
    early: bool = True,
    streaming: bool = True,
    cache: str | os.PathLike[str] | Cache | None = None,
    block_records: int = BLOCK_RECORDS,
    seed: int = 0,
    metadata: Any = None,
    output: str | os.PathLike[str] | None = None,
    context: str | None = None,
) -> Findings:
    """Score units, and groups of units, against hypotheses.

    Args:
        models: a `Model`, a function from records to activations, several of them, or a mapping of names to them.
        data: texts, sequences, an array, or `Records`.
        hypotheses: functions from records to labels, by name, or what the helpers make.
        measures: ``correlation``, ``difference of means``, ``mutual information``, ``jaccard``, ``logistic l1``,
            ``logistic l2``, ``linear``, or their classes, which take a precision and more. The default is
            ``correlation``, with ``logistic l2`` for labels and classes and ``linear`` for numbers.
        confidence: of each interval; and of the pairs that are ``believed`` no more than the rest of it is false.
        merged, early, streaming: see the module's text.
        cache: a folder in which activations and labels are kept for the next question.
        block_records: how many records a model is given at once.
        seed: of the order in which records are read.
        metadata: a metadata store, in which the inspection becomes an execution, its inputs the artifacts of data and
            models, its output the findings.
        output: where the findings are written; needed with ``metadata``.
        context: the experiment that the execution belongs to.

    Raises:
        InspectionError: something does not fit; the text says what. Nothing was recorded, except a failed execution.
    """
    if not 0 < confidence < 1 or block_records < 2:
        raise InspectionError("confidence lies between 0 and 1, and a block has at least 2 records")
    records, given, asked = Records.of(data), as_models(models), as_hypotheses(hypotheses)
    names = [name for each in asked for name in each.names]
    if not names or len(set(names)) < len(names):
        twice = sorted({name for name in names if names.count(name) > 1})
        raise InspectionError(f"give at least one hypothesis, each with a name of its own; twice there: {twice}")
    columns = Columns.of(asked)
    inspection = _Inspection(
        records=records,
        models=given,
        hypotheses=asked,
        measures=_measures(measures, columns),
        confidence=confidence,
        merged=merged,
        block_records=block_records,
        seed=seed,
        columns=columns,
    )

    def run() -> Findings:
        kept = Cache(cache) if isinstance(cache, str | os.PathLike) else cache
        spool: ArrayStore = TemporaryFileStore() if streaming else MemoryStore()
        return inspection.run(_Source(inspection, kept, spool, streaming=streaming), early=early)

    if metadata is None:
        findings = run()
        if output is not None:
            findings.save(output)
        return findings
    from replica.datasets.inspection.lineage import run_as_execution

    if output is None:
        raise InspectionError("the store keeps where findings are, not their bytes: say where to write them (output=)")
    return run_as_execution(run, metadata, records, given, output=output, context=context)


def _measures(given: Any, columns: Columns) -> list[AnyMeasure]:
    probes: dict[str, AnyMeasure] = {f"logistic {each}": LogisticProbe(penalty=each) for each in ("l1", "l2")}
    probes["linear"] = LinearProbe()
    if given is None:
        given = ["correlation", *(each for each in ("logistic l2", "linear") if applies(probes[each], columns).any())]
    several = [given] if isinstance(given, str) or not isinstance(given, Iterable) else list(given)
    found: list[AnyMeasure] = []
    for each in several:
        if not isinstance(each, str):
            found.append(each)
        elif each in MEASURES:
            found.append(MEASURES[each]())
        elif each in probes:
            found.append(probes[each])
        else:
            raise InspectionError(f"there is no measure {each!r}; there are {[*MEASURES, *probes]}")
    if not found or len({each.name for each in found}) < len(found):
        raise InspectionError("give at least one measure, and none twice")
    scored = np.logical_or.reduce([applies(each, columns) for each in found])
    if (unscored := np.flatnonzero(~scored & (columns.kinds != "categorical"))).size:
        raise InspectionError(
            f"none of the measures applies to the {columns.kinds[unscored[0]]} hypothesis "
            f"{columns.names[unscored[0]]!r}: 'correlation' takes every kind, 'linear' numbers, and the others labels"
        )
    return found


class _Source:
    """Where labels and activations of a block come from: the cache, or else the hypotheses and models."""

    def __init__(self, inspection: _Inspection, cache: Cache | None, spool: ArrayStore, *, streaming: bool) -> None:
        self._of = inspection
        self._cache = cache
        self._spool = spool
        self._streaming = streaming
        self._order = (
            f"{inspection.records.version} {len(inspection.records)} {inspection.block_records} {inspection.seed}"
        )

    def blocks(self) -> Iterator[tuple[Block, list[Layers]]]:
        """Each block with the activations of each model."""
        stream = (
            (block, [self._activations(number, model, block) for number, model in enumerate(self._of.models)])
            for block in self._of.records.blocks(self._of.block_records, self._of.seed)
        )
        # Without streaming everything is extracted before the first score is.
        return stream if self._streaming else iter(list(stream))

    def labels(self, hypotheses: Hypotheses, block: Block) -> tuple[Array, Grid]:
        """Those of a block."""
        shelf = self._cache if hypotheses.key is not None else None
        tokenized = any(model.tokenizer is not None for model in self._of.models)
        name = f"labels {self._order} {block.number} {hypotheses.key}{' tokenized' * tokenized}"
        return self._kept(shelf, name, lambda: {"": hypotheses.labels(block, tokenized=tokenized)})[""]

    def keep(self, name: str, array: Array) -> Array:
        """The array, from where it can be read again without being held in memory."""
        return self._spool.put(name, array) if self._of.reads_again else array

    def _activations(self, number: int, model: Model, block: Block) -> Layers:
        if self._cache is not None and model.version is not None:
            how = f"{model.behaviour} {model.tokenizer and model.tokenizer.key}"
            name = f"activations {CACHE_FORMAT} {self._order} {block.number} {model.version} {how}"
            return self._kept(self._cache, name, lambda: model.activations(block))
        shelf = self._spool if self._of.reads_again else None
        return self._kept(shelf, f"{number} {block.number}", lambda: model.activations(block))

    @staticmethod
    def _kept(shelf: ArrayStore | None, name: str, make: Any) -> Layers:
        """What is on the shelf, or is made and put there: a table of contents last, so that it stands for all."""
        if shelf is not None and (contents := shelf.get(name)) is not None:
            listed = json.loads(contents.tobytes())
            arrays = {layer: (shelf.get(f"{name} {layer}"), tuple(grid)) for layer, grid in listed}
            there = {layer: (array, grid) for layer, (array, grid) in arrays.items() if array is not None}
            if len(there) == len(listed):
                return there
        made: Layers = make()
        if shelf is None:
            return made
        found = {layer: (shelf.put(f"{name} {layer}", array), grid) for layer, (array, grid) in made.items()}
        listed = json.dumps([(layer, grid) for layer, (_, grid) in found.items()])
        shelf.put(name, np.frombuffer(listed.encode(), np.uint8))
        return found


@dataclass(kw_only=True, slots=True)
class _Inspection:
    """What is asked, and the loop that answers it."""

    records: Records
    models: list[Model]
    hypotheses: list[Hypotheses]
    measures: list[AnyMeasure]
    confidence: float
    merged: bool
    block_records: int
    seed: int
    columns: Columns
    layers: dict[tuple[str, str], LayerScores] = field(default_factory=dict)
    top: dict[tuple[str, str], TopRecords] = field(default_factory=dict)
    scales: dict[str, tuple[Array, Array]] = field(default_factory=dict)
    """Centre and scale of each numeric hypothesis, from the first block."""

    @property
    def reads_again(self) -> bool:
        """Some measure reads the activations more than once."""
        return any(isinstance(each, LogisticProbe | LinearProbe) for each in self.measures)

    def run(self, source: _Source, *, early: bool) -> Findings:
        """Read until every score is sure enough, or everything is read."""
        blocks = -(-len(self.records) // self.block_records)
        schedule = AnalysisSchedule.doubling(blocks, FIRST_BLOCKS if early else blocks, self.confidence)
        read = 0
        for block, activations in source.blocks():
            self._add(source, block, activations)
            read += len(block)
            if block.number + 1 in schedule.after:
                for layer in self.layers.values():
                    layer.look(schedule, read, len(self.records))
                if all(layer.done for layer in self.layers.values()):
                    break
        findings = self._findings(read)
        examples = {each: self.top[each.model, each.layer].examples(each) for each in findings.strong_units()}
        return dataclasses.replace(findings, examples=examples)

    def _add(self, source: _Source, block: Block, activations: list[Layers]) -> None:
        if block.lengths is not None and not block.lengths.all():
            raise InspectionError("a record is empty: it has no symbol to say anything about; leave such records out")
        labels = [self._standardised(each, *source.labels(each, block)) for each in self.hypotheses]
        by_grid: dict[tuple[str, Grid], tuple[Array, Array]] = {}
        for model, layers in zip(self.models, activations, strict=True):
            if block.number and set(layers) != {name for owner, name in self.layers if owner == model.name}:
                raise WrongShape(f"the model {model.name!r} returned different layers for different records")
            for name, (rows, grid) in layers.items():
                key = model.name if grid == (TOKENS,) else "", grid
                if key not in by_grid:
                    values, lengths = aligned_labels(self.hypotheses, labels, model.tokenizer, grid, block)
                    by_grid[key] = source.keep(f"labels {key} {block.number}", values), lengths
                if (model.name, name) not in self.layers:
                    self.layers[model.name, name] = LayerScores(
                        self.columns, self.measures, rows.shape[1], merged=self.merged
                    )
                    self.top[model.name, name] = TopRecords(self.records, model.tokenizer, grid, rows.shape[1])
                layer = self.layers[model.name, name]
                if rows.shape[1] != layer.units:
                    raise InspectionError(
                        f"layer {name!r} of {model.name!r} answered {layer.units} units, then {rows.shape[1]}"
                    )
                layer.add(rows, *by_grid[key])
                self.top[model.name, name].add(rows, by_grid[key][1], block.places)

    def _standardised(self, hypotheses: Hypotheses, labels: Array, grid: Grid) -> tuple[Array, Grid]:
        """Rescale numeric labels so that single precision holds them. No score depends on their centre or scale."""
        if hypotheses.kind != "numeric":
            return labels, grid
        if hypotheses.names[0] not in self.scales:
            spread = np.ptp(labels, axis=0)
            self.scales[hypotheses.names[0]] = np.median(labels, axis=0), np.where(spread > 0, spread, 1.0)
        centre, scale = self.scales[hypotheses.names[0]]
        return ((labels - centre) / scale).astype(np.float32), grid

    def _findings(self, read: int) -> Findings:
        believed = self._believed()
        sheets: dict[tuple[str, str, str, str], Sheet] = {}
        coefficients, unconverged = {}, 0
        names = self.columns.names
        scales = np.array([self.scales[name][1][0] if name in self.scales else 1.0 for name in names])
        for (model, name), layer in self.layers.items():
            for each in layer.asked:
                if not each.sheets:
                    continue
                strength = each.strength
                for measure, scores in each.sheets.items():
                    # What is guessed without looking at activations is the same for every group of units.
                    guess = measure != each.measure.name
                    group = NO_UNIT if guess else each.group
                    units: tuple[int | str, ...] = tuple(range(layer.units)) if each.probing is None else (group,)
                    mine = np.zeros(scores.score.shape, np.bool_) if guess else believed[id(scores)]
                    sheets[model, name, measure, group] = Sheet(
                        *(model, name, measure, units, scores.score, scores.low, scores.high, mine, strength),
                        guess=guess,
                        metric=getattr(each.measure, "judgement", ""),
                        baselines=() if guess else tuple(each.sheets)[1:],
                    )
                if each.probing is not None:
                    coefficients[model, name, each.measure.name, each.group] = each.probing.coefficients * scales
                    unconverged += int((~each.probing.converged).sum())
        return Findings(
            names, tuple(sheets.values()), read, len(self.records), self.confidence, coefficients, unconverged
        )

    def _believed(self) -> dict[int, Array]:
        """Which scores to believe: all of one measure are judged together, whatever their model and layer."""
        found: dict[int, Array] = {}
        for measure in self.measures:
            scores = [
                each.sheets[measure.name]
                for layer in self.layers.values()
                for each in layer.asked
                if each.measure is measure and each.sheets
            ]
            if not scores:
                continue
            chosen = discoveries(np.concatenate([each.chance.ravel() for each in scores]), 1 - self.confidence)
            for each in scores:
                found[id(each)], chosen = (
                    chosen[: each.chance.size].reshape(each.chance.shape),
                    chosen[each.chance.size :],
                )
        return found
