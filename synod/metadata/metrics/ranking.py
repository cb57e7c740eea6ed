"""The order in which all tables and pages show metrics: results first. It goes by their names. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import IntEnum
from typing import Final

from replica.text.output import natural_key
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.model import AnyObject, Best, TypeDef

METRICS_SHOWN: Final = 4
"""Metrics in a table of versions."""


def _words(alternatives: str) -> re.Pattern[str]:
    return re.compile(rf"(?<![a-z])(?:{alternatives})(?![a-z])", re.IGNORECASE)


_VALIDATION: Final = _words("val|valid|validation|eval|evaluation|dev")
_TEST: Final = _words("test")
_NEGATED: Final = re.compile(r"(?<![a-z])neg_(?=(?:mean|median|root|max)_|log_loss|brier)", re.IGNORECASE)
"""The scorers of scikit-learn that negate a loss. ``neg_log_likelihood`` and ``neg_loss`` are losses themselves."""
_EXPLAINED_LOSS: Final = re.compile(r"(?<![a-z])d2_\w+_score", re.IGNORECASE)
_LESS_IS_BETTER: Final = _words(
    "(?:[mn]?log)?loss|err|m?error|r?msl?e|mae|s?mape|mphe|nll|nloglik|neg_log_likelihood|ppl|perplexity|wer|cer|fid"
    "|deviance|brier|huber|hinge|cross_?entropy|l[12]$"
)
_MORE_IS_BETTER: Final = _words(
    "acc|accuracy|top[15]|f1|auc|aucpr|auroc|auprc|m?ap|m?iou|dice|precision|recall|bleu|rougel?|psnr|ssim|r2|rewards?"
    "|returns?|ndcg|mrr|mcc|jaccard|explained_variance"
)
_NORM: Final = re.compile(r"(?:grad|weight|param|norm).*l[12]$", re.IGNORECASE)
_PROGRESS: Final = re.compile(
    r"(?:^|[/.])(?:epoch|iter|iteration|step|global_step|learning_rate|lr(?:[-_].*)?)$|(?:runtime|_per_second|flos)$",
    re.IGNORECASE,
)
_DIAGNOSTIC: Final = _words("perf|time|speed|throughput|sps|fps|memory|mem|grad|gradients?|norm|scale")
_NUMBERED: Final = re.compile(r"[0-9][/.]|[/._-][0-9]")


class Relevance(IntEnum):
    """What a metric says about a training, the most telling first."""

    VALIDATION = 0
    TEST = 1
    RESULT = 2
    OTHER = 3
    PROGRESS = 4
    """A counter, a rate or a diagnostic, which frameworks log beside the results."""
    FAMILY = 5
    """One of many, such as ``layer2/mean``."""
    SYSTEM = 6


def relevance_of(name: str) -> Relevance:
    """Classify a metric."""
    if name.startswith("system/") or is_system_metric(name):
        return Relevance.SYSTEM
    is_result = best_direction(name) is not None
    if _NUMBERED.search(name) and not is_result:
        return Relevance.FAMILY
    if _PROGRESS.search(name) or (_DIAGNOSTIC.search(name) and not is_result):
        return Relevance.PROGRESS
    if _VALIDATION.search(name):
        return Relevance.VALIDATION
    if _TEST.search(name):
        return Relevance.TEST
    return Relevance.RESULT if is_result else Relevance.OTHER


def best_direction(name: str) -> Best | None:
    """Return whether a metric's least or greatest value is its best, if its name tells."""
    if name.endswith("loss_scale") or _NORM.search(name):  # diagnostics that are named like losses
        return None
    if _NEGATED.search(name) or _EXPLAINED_LOSS.search(name):
        return "max"
    if _LESS_IS_BETTER.search(name):
        return "min"
    return "max" if _MORE_IS_BETTER.search(name) else None


def find_direction(metric: str, runs: Iterable[AnyObject], types: Iterable[TypeDef]) -> Best | None:
    """Return the direction that the runs' types declare, unless they disagree. Only without one does the name count."""
    used = {run.type for run in runs}
    declared = {each.metrics[metric] for each in types if each.name in used and metric in each.metrics}
    if not declared:
        return best_direction(metric)
    return declared.pop() if len(declared) == 1 else None


def rank_metrics(names: Iterable[str], sorted_by: str = "") -> list[str]:
    """Put first the metrics by which one chooses a run or a version. The one to sort by is among `METRICS_SHOWN`."""

    def key(name: str) -> tuple[object, ...]:
        return relevance_of(name), bool(_NUMBERED.search(name)), best_direction(name) is None, *natural_key(name)

    ranked = sorted(set(names), key=key)
    if sorted_by and sorted_by not in ranked[:METRICS_SHOWN]:
        return [sorted_by, *(name for name in ranked if name != sorted_by)]
    return ranked
