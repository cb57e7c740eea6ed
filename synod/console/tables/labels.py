"""Labels for runs that are shown together. An unnamed run gets the parameters in which it differs from the others."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any, Final

from replica.text.output import printable
from synod.console.rendering import format_value, name_of
from synod.console.tables.related import for_display
from synod.metadata import AsyncMetadata
from synod.metadata.model import SERIAL_BITS, AnyObject
from synod.metadata.objects.params import preview_params
from synod.metadata.query.plan import RelatedData

PARAMS_MAX: Final = 3
PART_CHARACTERS_MAX: Final = 24

_WORD: Final = re.compile(r"(?:\de-\d|[^-_/ ,=:])+[-_/ ,=:]*|[-_/ ,=:]+")
"""A word with the separators after it. A number such as ``1e-4`` is one word."""


def label_runs(runs: Sequence[AnyObject], related: Mapping[int, RelatedData]) -> dict[int, str]:
    """Return the label of each run: its name, or its number and what sets it apart, as in ``#12 lr=0.1, depth=3``."""
    labels = {run.id: name_of(run) for run in runs}
    params = {run.id: related[run.id].params for run in runs if not run.name and related[run.id].params}
    names = _distinguishing(list(params.values()) if len(params) > 1 else [related[run.id].params for run in runs])
    last_parts = [name.rpartition(".")[2] for name in names]
    titles = dict(zip(names, last_parts if len(set(last_parts)) == len(names) else names, strict=True))
    for identity, own in params.items():
        parts = [f"{_short(printable(titles[name]))}={_short(_text(own[name]))}" for name in names if name in own]
        labels[identity] = f"{labels[identity]} {', '.join(parts)}".rstrip()
    return labels


def number_namesakes(labels: Mapping[int, str]) -> dict[int, str]:
    """Add its number to each run that shares its label, for plots, where nothing else tells them apart."""
    counts = Counter(labels.values())
    return {run: f"{text} #{run % (1 << SERIAL_BITS)}" if counts[text] > 1 else text for run, text in labels.items()}


def split_labels(labels: Mapping[int, str]) -> dict[int, list[tuple[str, bool]]]:
    """Split each label into parts, each with True if all labels have those words at that place, from either end."""
    words = {run: _WORD.findall(label) for run, label in labels.items()}
    from_start = {at for at, column in enumerate(zip(*words.values(), strict=False)) if len(set(column)) == 1}
    backwards = [own[::-1] for own in words.values()]
    from_end = {at for at, column in enumerate(zip(*backwards, strict=False), 1) if len(set(column)) == 1}
    parts = {}
    for run, own in words.items():
        shared = [at in from_start or len(own) - at in from_end for at in range(len(own))]
        groups = groupby(zip(own, shared, strict=True), key=lambda pair: pair[1])
        parts[run] = [
            ("".join(word for word, _ in group), is_shared and not all(shared)) for is_shared, group in groups
        ]
    return parts


async def read_labels(metadata: AsyncMetadata, runs: Sequence[AnyObject], revision: int) -> dict[int, str]:
    """Like `label_runs` and `number_namesakes`, for a caller that has not read the parameters."""
    ids = [run.id for run in runs] if len(runs) > 1 and not all(run.name for run in runs) else []
    params = await preview_params(metadata.backend.db, ids, revision) if ids else {}
    related = {run.id: RelatedData(params=params.get(run.id, {})) for run in runs}
    return number_namesakes(label_runs(runs, for_display(runs, related)))


def _distinguishing(rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """Choose few parameters that tell rows apart. Paths and other long values come last: they repeat the real ones."""
    columns = {}
    for name in dict.fromkeys(name for row in rows for name in row):
        values = [row.get(name) for row in rows]
        if values.count(values[0]) < len(values):
            columns[name] = list(map(_text, values))
    is_long = {name: any(len(text) > PART_CHARACTERS_MAX or "/" in text for text in columns[name]) for name in columns}
    is_number = {name: any(isinstance(row.get(name), int | float) for row in rows) for name in columns}
    chosen: list[str] = []
    groups: list[tuple[str, ...]] = [()] * len(rows)
    # A parameter with few values is what a sweep varies, while one that is unique to each run may be a timestamp.
    for name in sorted(columns, key=lambda name: (is_long[name], len(set(columns[name])), not is_number[name], name)):
        refined = [(*group, text) for group, text in zip(groups, columns[name], strict=True)]
        if len(set(refined)) > len(set(groups)) and len(chosen) < PARAMS_MAX and not (chosen and is_long[name]):
            chosen, groups = [*chosen, name], refined
    return chosen


def _text(value: Any) -> str:
    return "null" if value is None else format_value(value)


def _short(text: str) -> str:
    return text if len(text) <= PART_CHARACTERS_MAX else f"…{text[1 - PART_CHARACTERS_MAX :]}"
