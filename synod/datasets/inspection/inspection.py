"""The `inspect` entry point: streams records through models and scores their units against hypotheses.

The design follows DeepBase (Sellam et al., SIGMOD 2019), with three optimizations. Each can be disabled to measure its
benefit, and none changes the meaning of a score.

- *Model merging*: the probes of all hypotheses are trained together (`regression`).
- *Early stopping*: a score is final once its confidence interval is narrow enough, and reading stops once all are
  (`resampling`).
- *Streaming*: activations are extracted block by block and are never all in memory. Probes make several passes, so
  their activations are spooled to files (`cache`).
"""

from __future__ import annotations

import dataclasses
import json
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

import numpy as np

from replica.text.asset_names import looks_like_version
from synod.datasets.inspection.alignment import aligned_labels
from synod.datasets.inspection.cache import ArrayStore, Cache, MemoryStore, TemporaryFileStore
from synod.datasets.inspection.errors import InspectionError, WrongShape
from synod.datasets.inspection.findings import Findings
from synod.datasets.inspection.hypotheses import Columns, Hypotheses, as_hypotheses
from synod.datasets.inspection.images import spatial_grid
from synod.datasets.inspection.linear_probes import LinearProbe
from synod.datasets.inspection.measures import MEASURES
from synod.datasets.inspection.models import Model, as_models
from synod.datasets.inspection.probes import BlockData, LogisticProbe
from synod.datasets.inspection.records import TOKENS, Array, Block, Grid, Records, digest
from synod.datasets.inspection.resampling import AnalysisSchedule, discoveries
from synod.datasets.inspection.score_matrix import Sheet
from synod.datasets.inspection.scoring import AnyMeasure, LayerScores, applies
from synod.datasets.inspection.top_examples import TopRecords

BLOCK_RECORDS: Final = 512
"""Default number of records per model call."""

FIRST_BLOCKS: Final = 2
"""Blocks read before the first interim analysis."""

NO_UNIT: Final = "none"
"""The unit name of a baseline."""

CACHE_FORMAT: Final = 3
"""Part of the key of cached activations. Those of earlier formats may be misaligned, and are not reused."""

Layers: TypeAlias = dict[str, tuple[Array, Grid]]
"""Activation rows and their grid, by layer."""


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
        models: A `Model`, a function from records to activations, or a sequence or name mapping of these.
        data: Texts, sequences, an array, `Records`, the data of a version, or with ``metadata`` its ``NAME@VERSION``.
        hypotheses: `Hypotheses` objects, functions from records to labels, or a mapping of names to such functions
            or to binary labels for all the data.
        measures: ``correlation``, ``difference of means``, ``mutual information``, ``jaccard``, ``logistic l1``,
            ``logistic l2``, ``linear``, or instances of their classes, which take options. The default is
            ``correlation``, plus ``logistic l2`` for binary and categorical labels and ``linear`` for numeric ones.
        confidence: The confidence level of each interval. The false discovery rate of ``believed`` findings is at most
            ``1 - confidence``.
        merged: Train the probes of all hypotheses together.
        early: Stop reading once all confidence intervals are narrow enough.
        streaming: Extract activations block by block instead of holding them all in memory.
        cache: A directory or `Cache` that keeps activations and labels for later inspections.
        block_records: The number of records per model call.
        seed: Seeds the order in which records are read.
        metadata: A metadata store in which to record the inspection as an execution, with the artifacts of the data and
            models as inputs and the findings as output.
        output: The file to write the findings to. Required with ``metadata``.
        context: The experiment that the execution belongs to.

    Raises:
        InspectionError: An argument is invalid, or shapes do not match. At most a failed execution was recorded.
    """
    if not 0 < confidence < 1 or block_records < 2:
        raise InspectionError("confidence must be between 0 and 1, and block_records at least 2")
    if isinstance(data, str) and metadata is not None:
        data = metadata.open(data)
    elif isinstance(data, str) and looks_like_version(data):
        raise InspectionError(f"to read {data}, give its store as metadata=, or pass md.open({data!r})")
    records, given, wanted = Records.of(data), as_models(models), as_hypotheses(hypotheses)
    for model in given:
        records.check_columns(model.name, model.features)
    for each in wanted:
        each.require_records(len(records))
        records.check_index(each.names[0], each.index)
    names = [name for each in wanted for name in each.names]
    if not names or len(set(names)) < len(names):
        duplicates = sorted({name for name in names if names.count(name) > 1})
        raise InspectionError(f"give at least one hypothesis, each with a unique name; duplicates: {duplicates}")
    columns = Columns.of(wanted)
    inspection = _Inspection(
        records=records,
        models=given,
        hypotheses=wanted,
        measures=_measures(measures, columns),
        confidence=confidence,
        merged=merged,
        block_records=block_records,
        seed=seed,
        columns=columns,
    )

    def run() -> Findings:
        disk_cache = Cache(cache) if isinstance(cache, str | os.PathLike) else cache
        spool: ArrayStore = TemporaryFileStore() if streaming else MemoryStore()
        return inspection.run(_BlockSource(inspection, disk_cache, spool, streaming=streaming), early=early)

    if metadata is None:
        findings = run()
        if output is not None:
            findings.save(output)
        return findings
    from synod.datasets.inspection.lineage import run_as_execution

    if output is None:
        raise InspectionError("metadata= requires output=: the store keeps a copy of that file")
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
        raise InspectionError("give at least one measure, without duplicates")
    scored = np.logical_or.reduce([applies(each, columns) for each in found])
    if (unscored := np.flatnonzero(~scored & (columns.kinds != "categorical"))).size:
        raise InspectionError(
            f"none of the measures applies to the {columns.kinds[unscored[0]]} hypothesis "
            f"{columns.names[unscored[0]]!r}: 'correlation' takes every kind, 'linear' numbers, and the others labels"
        )
    return found


def _as_patches(rows: Array, grid: Grid, block: Block) -> tuple[Array, Grid]:
    """Lay out a vision transformer's tokens as its patches. The class token has no place in a mask, and is left out."""
    if len(grid) != 1 or (patches := spatial_grid(block.records, grid)) is None:
        return rows, grid
    return rows.reshape(len(block), grid[0], -1)[:, -patches[0] * patches[1] :].reshape(-1, rows.shape[1]), patches


class _BlockSource:
    """Provides each block's labels and activations, from the cache or by computing them."""

    def __init__(self, inspection: _Inspection, cache: Cache | None, spool: ArrayStore, *, streaming: bool) -> None:
        self._inspection = inspection
        self._cache = cache
        self._spool = spool
        self._streaming = streaming
        self._order = (
            f"{inspection.records.version} {len(inspection.records)} {inspection.block_records} {inspection.seed}"
        )
        self._weights = [cache and model.version and model.weights and model.weights() for model in inspection.models]

    def blocks(self) -> Iterator[tuple[Block, list[Layers]]]:
        """Return the blocks, each with the activations of every model."""
        stream = (
            (block, [self._activations(number, model, block) for number, model in enumerate(self._inspection.models)])
            for block in self._inspection.records.blocks(self._inspection.block_records, self._inspection.seed)
        )
        # Without streaming, extract everything before scoring starts.
        return stream if self._streaming else iter(list(stream))

    def labels(self, hypotheses: Hypotheses, block: Block) -> tuple[Array, Grid]:
        """Return the labels of a block."""
        store = self._cache if hypotheses.key is not None else None
        tokenized = any(model.tokenizer is not None for model in self._inspection.models)
        name = f"labels {self._order} {block.number} {hypotheses.key}{' tokenized' * tokenized}"
        return self._get_or_compute(store, name, lambda: {"": hypotheses.labels(block, tokenized=tokenized)})[""]

    def spool(self, name: str, array: Array) -> Array:
        """Spool the array if a measure will read it again."""
        return self._spool.put(name, array) if self._inspection.multi_pass else array

    def select(self, name: str, data: BlockData, records: Array) -> BlockData:
        """Return the part of a block's data that belongs to the records of a mask."""
        if records.all():
            return data
        activations, labels, lengths = data
        rows = np.repeat(records, lengths)
        return self.spool(name, activations[rows]), self.spool(f"{name} labels", labels[rows]), lengths[records]

    def _activations(self, number: int, model: Model, block: Block) -> Layers:
        if self._cache is not None and model.version is not None:
            how = f"{model.behaviour} {model.tokenizer and model.tokenizer.key} {self._weights[number]}"
            name = f"activations {CACHE_FORMAT} {self._order} {block.number} {model.version} {how}"
            name += f" {model.selection}"
            return self._get_or_compute(self._cache, name, lambda: model.activations(block))
        store = self._spool if self._inspection.multi_pass else None
        return self._get_or_compute(store, f"{number} {block.number}", lambda: model.activations(block))

    @staticmethod
    def _get_or_compute(store: ArrayStore | None, name: str, compute: Any) -> Layers:
        """Load layers from the store, or compute and store them. The index is written last, as a commit marker."""
        if store is not None and (contents := store.get(name)) is not None:
            listed = json.loads(contents.tobytes())
            arrays = {layer: (store.get(f"{name} {layer}"), tuple(grid)) for layer, grid in listed}
            cached = {layer: (array, grid) for layer, (array, grid) in arrays.items() if array is not None}
            if len(cached) == len(listed):
                return cached
        computed: Layers = compute()
        if store is None:
            return computed
        found = {layer: (store.put(f"{name} {layer}", array), grid) for layer, (array, grid) in computed.items()}
        listed = json.dumps([(layer, grid) for layer, (_, grid) in found.items()])
        store.put(name, np.frombuffer(listed.encode(), np.uint8))
        return found


@dataclass(kw_only=True, slots=True)
class _Inspection:
    """The arguments, state and main loop of one inspection."""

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
    seen: set[str] = field(default_factory=set)
    """The digests of the records that probes have received."""

    @property
    def multi_pass(self) -> bool:
        """True if a measure reads the activations more than once."""
        return any(isinstance(each, LogisticProbe | LinearProbe) for each in self.measures)

    def run(self, source: _BlockSource, *, early: bool) -> Findings:
        """Read blocks until every confidence interval is narrow enough or the data is exhausted."""
        blocks = -(-len(self.records) // self.block_records)
        schedule = AnalysisSchedule.doubling(blocks, FIRST_BLOCKS if early else blocks, self.confidence)
        read = 0
        for block, activations in source.blocks():
            self._add(source, block, activations)
            read += len(block)
            if block.number + 1 in schedule.block_counts:
                for layer in self.layers.values():
                    layer.update_scores(schedule, read, len(self.records))
                if all(layer.done for layer in self.layers.values()):
                    break
        findings = self._findings(read)
        examples = {each: self.top[each.model, each.layer].examples(each) for each in findings.strong_units()}
        return dataclasses.replace(findings, examples=examples)

    def _add(self, source: _BlockSource, block: Block, activations: list[Layers]) -> None:
        if block.lengths is not None and not block.lengths.all():
            raise InspectionError("a record is empty: remove empty records from the data")
        labels = [self._standardised(each, *source.labels(each, block)) for each in self.hypotheses]
        first = self._first_copies(block) if self.multi_pass else np.zeros(len(block), np.bool_)
        has_masks = any(len(grid) == 2 for _, grid in labels)
        by_grid: dict[tuple[str, Grid], tuple[Array, Array]] = {}
        for model, layers in zip(self.models, activations, strict=True):
            if block.number and set(layers) != {name for owner, name in self.layers if owner == model.name}:
                raise WrongShape(f"the model {model.name!r} returned different layers for different records")
            for name, output in layers.items():
                rows, grid = _as_patches(*output, block) if has_masks else output
                key = model.name if grid == (TOKENS,) else "", grid
                if key not in by_grid:
                    values, lengths = aligned_labels(self.hypotheses, labels, model.tokenizer, grid, block)
                    by_grid[key] = source.spool(f"labels {key} {block.number}", values), lengths
                if (model.name, name) not in self.layers:
                    self.layers[model.name, name] = LayerScores(
                        self.columns, self.measures, rows.shape[1], merged=self.merged
                    )
                    self.top[model.name, name] = TopRecords(self.records, model.tokenizer, grid, rows.shape[1])
                layer = self.layers[model.name, name]
                if rows.shape[1] != layer.units:
                    raise InspectionError(
                        f"layer {name!r} of {model.name!r} returned {layer.units} units, then {rows.shape[1]}"
                    )
                layer.add(rows, *by_grid[key])
                if layer.probing and first.any():
                    part = f"distinct {(model.name, name)} {block.number}"
                    layer.parts.append(source.select(part, (rows, *by_grid[key]), first))
                self.top[model.name, name].add(rows, by_grid[key][1], block.places)

    def _first_copies(self, block: Block) -> Array:
        """Return which records equal no earlier one. A probe would otherwise be tested on what it was trained on."""
        first = np.zeros(len(block), np.bool_)
        for index in range(len(block)):
            key = digest(block.records[index : index + 1])
            first[index] = key not in self.seen
            self.seen.add(key)
        return first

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
        believed = self._significant()
        sheets: dict[tuple[str, str, str, str], Sheet] = {}
        coefficients, unconverged = {}, 0
        names = self.columns.names
        scales = np.array([self.scales[name][1][0] if name in self.scales else 1.0 for name in names])
        for (model, name), layer in self.layers.items():
            for each in layer.measures:
                if not each.sheets:
                    continue
                strength = each.strength
                for measure, scores in each.sheets.items():
                    # A baseline ignores the activations, so it is the same for every group of units.
                    guess = measure != each.measure.name
                    group = NO_UNIT if guess else each.group
                    units: tuple[int | str, ...] = tuple(range(layer.units)) if each.trainer is None else (group,)
                    significant = np.zeros(scores.score.shape, np.bool_) if guess else believed[id(scores)]
                    sheets[model, name, measure, group] = Sheet(
                        *(model, name, measure, units, scores.score, scores.low, scores.high, significant, strength),
                        guess=guess,
                        metric=getattr(each.measure, "judgement", ""),
                        baselines=() if guess else tuple(each.sheets)[1:],
                    )
                if each.trainer is not None:
                    coefficients[model, name, each.measure.name, each.group] = each.trainer.coefficients * scales
                    unconverged += int((~each.trainer.converged).sum())
        return Findings(
            names, tuple(sheets.values()), read, len(self.records), self.confidence, coefficients, unconverged
        )

    def _significant(self) -> dict[int, Array]:
        """Control the false discovery rate per measure, jointly over all models and layers."""
        found: dict[int, Array] = {}
        for measure in self.measures:
            scores = [
                each.sheets[measure.name]
                for layer in self.layers.values()
                for each in layer.measures
                if each.measure is measure and each.sheets
            ]
            if not scores:
                continue
            chosen = discoveries(np.concatenate([each.p_value.ravel() for each in scores]), 1 - self.confidence)
            for each in scores:
                found[id(each)], chosen = (
                    chosen[: each.p_value.size].reshape(each.p_value.shape),
                    chosen[each.p_value.size :],
                )
        return found
