"""Hypotheses: functions that give each record, or each of its symbols, a binary, categorical or numeric label.

A hypothesis is a name and a function from a block's records to labels, shaped like the data: (records,), (records,
symbols), (records, height, width), or a list with the labels of each record. Hypotheses that are computed together,
such as the rules of a grammar, share one function and occupy its last dimension.

Labels are cached under the data version and the hypothesis's ``key``. The keys of the built-in hypotheses cover
everything that their labels depend on. A user-defined function is not cached unless it is given a key.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias

import numpy as np

from replica.text.plurals import counted
from synod.datasets.inspection.errors import InspectionError, WrongLabels, WrongShape
from synod.datasets.inspection.records import Array, Block, Grid, digest, pandas_index, rows_of

Kind: TypeAlias = Literal["binary", "categorical", "numeric"]

CLASSES_MAX: Final = 1000
"""Maximum number of classes of a categorical hypothesis; each class has its own probe."""


@dataclass(frozen=True, slots=True)
class Hypotheses:
    """One hypothesis or several that share a function."""

    names: tuple[str, ...]
    function: Callable[[Block], Any]
    """Maps a block to labels. With several names, the last dimension indexes them."""
    key: str | None = None
    single: bool = True
    """True if the function returns one hypothesis, without a dimension for it."""
    kind: Kind = "binary"
    """For a categorical hypothesis, the first name is its own and the others are its classes'."""
    classes: tuple[Any, ...] = ()
    records: int | None = None
    """For existing labels, the number of records that they are for."""
    index: Any = field(default=None, compare=False, repr=False)
    """For labels from pandas, their index."""

    def require_records(self, count: int) -> None:
        """Raise `WrongShape` if these are the labels of another number of records."""
        if self.records is not None and self.records != count:
            raise WrongShape(
                f"the annotation {self.names[0]!r} has {counted(self.records, 'record')}, and the data have "
                f"{'more' if count > self.records else 'fewer'}: {count}. Give labels for exactly these records"
            )

    def labels(self, block: Block, *, tokenized: bool = False) -> tuple[Array, Grid]:
        """Return rows of labels with a column per name: 0 and 1, or numbers. A categorical's own column is 0.

        Args:
            tokenized: a model has a tokenizer, so labels that are padded to some other width may be meant per token.
        """
        output = self.function(block)
        source_name = f"the hypothesis {self.names[0]!r}"
        if self.single:
            ragged = isinstance(output, list | tuple) and bool(output) and np.ndim(output[0]) > 0
            output = [np.asarray(each)[..., None] for each in output] if ragged else np.asarray(output)[..., None]
        rows, grid = rows_of(output, block, source_name)
        padded = tokenized and getattr(output, "ndim", 0) == 3 and block.lengths is not None
        if padded and output.shape[1] not in {max(map(len, block.records)), block.longest}:
            raise WrongShape(
                f"{source_name} returned {counted(output.shape[1], 'label')} per record, "
                "which may be meant per token or per "
                "character: return a list with one label per character (or per word of a list) for each record"
            )
        if self.kind == "categorical":
            return self._one_hot(rows[:, 0], source_name), grid
        if rows.shape[1] != len(self.names):
            raise WrongShape(
                f"{source_name} returned {counted(rows.shape[1], 'label')} for {counted(len(self.names), 'name')}"
            )
        if self.kind == "numeric":
            if rows.dtype.kind not in "biuf" or not np.isfinite(rows).all():
                raise WrongLabels(f"{source_name} returned labels that are not finite numbers; leave such records out")
            return rows.astype(float), grid
        if rows.dtype != np.bool_ and not ((rows == 0) | (rows == 1)).all():
            raise WrongLabels(
                f"{source_name} returned labels other than 0 and 1; use categorical() or numeric() for it"
            )
        return rows.astype(np.uint8), grid

    def _one_hot(self, labels: Array, source_name: str) -> Array:
        # NumPy turns classes of mixed types into text.
        columns = {key: column for column, each in enumerate(self.classes, 1) for key in (str(each), each)}
        found = np.zeros((len(labels), len(self.names)), np.uint8)
        try:
            found[np.arange(len(labels)), [columns[each] for each in labels.tolist()]] = 1
        except KeyError as error:
            raise WrongLabels(f"{source_name} returned {error}, which is not among {self.classes!r:.200}") from None
        return found


@dataclass(frozen=True, slots=True)
class Columns:
    """The label columns of all hypotheses of an inspection."""

    names: tuple[str, ...]
    kinds: Array
    """The `Kind` of each column. The classes of a categorical hypothesis are binary columns."""
    classes: Mapping[int, Array]
    """The columns of its classes, by the column of a categorical hypothesis."""

    @classmethod
    def of(cls, hypotheses: Iterable[Hypotheses]) -> Columns:
        """Lay out the hypotheses side by side."""
        names: list[str] = []
        kinds: list[str] = []
        classes = {}
        for each in hypotheses:
            if each.kind == "categorical":
                classes[len(names)] = len(names) + np.arange(1, len(each.names))
            kinds += [each.kind] + ["binary" if each.classes else each.kind] * (len(each.names) - 1)
            names += each.names
        return cls(tuple(names), np.array(kinds), classes)


def categorical(name: str, labels: Any, classes: Iterable[Any] | None = None, *, key: str | None = None) -> Hypotheses:
    """Create a multi-class hypothesis. Units are scored per class (``name=class``); probes also predict the class.

    Args:
        name: The hypothesis's name.
        labels: A function from a block's records to classes, or existing labels for all the data, as in `annotated`.
        classes: Required with a function; otherwise taken from the labels.
        key: See `hypothesis`.
    """
    if classes is None:
        if callable(labels):
            raise InspectionError(f"list the classes that the function of {name!r} can return: classes=[...]")
        classes = sorted({each for record in labels for each in np.ravel(record).tolist()}, key=str)
    known = tuple(dict.fromkeys(classes))
    if any(each is None or each != each for each in known):  # noqa: PLR0124 - NaN
        raise WrongLabels(f"{name!r} has missing labels: leave those records out, or give them a class")
    if not 2 <= len(known) <= CLASSES_MAX:
        raise WrongLabels(f"{name!r} has {len(known)} classes; a categorical hypothesis has 2 to {CLASSES_MAX}")
    base = hypothesis(name, labels, key=key) if callable(labels) else _from_labels(name, labels)
    names = (name, *(f"{name}={each}" for each in known))
    key = base.key and f"{base.key} {known!r}"
    return Hypotheses(
        names, base.function, key, kind="categorical", classes=known, records=base.records, index=base.index
    )


def numeric(name: str, labels: Any, *, key: str | None = None) -> Hypotheses:
    """Create a hypothesis with numeric labels, such as a depth. The arguments are as in `categorical`."""
    base = hypothesis(name, labels, key=key) if callable(labels) else _from_labels(name, labels)
    return Hypotheses(
        (name,),
        base.function,
        base.key and f"{base.key} numeric",
        kind="numeric",
        records=base.records,
        index=base.index,
    )


def hypothesis(name: str, function: Callable[[Any], Any], *, key: str | None = None) -> Hypotheses:
    """Create a hypothesis from a function of a block's records. Change ``key`` whenever the function changes."""
    if not callable(function):
        raise InspectionError(f"the hypothesis {name!r} needs a function; for existing labels, use annotated()")
    return Hypotheses((name,), lambda block: function(block.records), None if key is None else f"own {name!r} {key}")


def as_hypotheses(given: Any) -> list[Hypotheses]:
    """Normalize a hypothesis, nested lists of them, or a mapping of names to functions or labels, to a list."""
    if isinstance(given, Hypotheses):
        return [given]
    if isinstance(given, Mapping):
        return [(hypothesis if callable(each) else _from_labels)(str(name), each) for name, each in given.items()]
    if isinstance(given, Iterable) and not isinstance(given, str | bytes):
        return [each for some in given for each in as_hypotheses(some)]
    if callable(given):
        return [hypothesis(getattr(given, "__name__", repr(given)), given)]
    raise InspectionError(f"{given!r} is not a hypothesis: pass a function from records to labels, or use the helpers")


def patterns(expressions: Mapping[str, str | re.Pattern[str]]) -> list[Hypotheses]:
    """Label the characters that match a regular expression, given a mapping of names to expressions."""
    return [
        _from_pattern(
            name, re.compile(expression), f"pattern {re.compile(expression).flags} {re.compile(expression).pattern!r}"
        )
        for name, expression in expressions.items()
    ]


def _from_pattern(name: str, expression: re.Pattern[str], key: str) -> Hypotheses:
    def function(block: Block) -> list[Array]:
        found = []
        for text in block.records:
            if not isinstance(text, str):
                raise WrongShape(f"the hypothesis {name!r} requires text records, got {type(text).__name__}")
            labels = np.zeros(len(text), np.uint8)
            for match in expression.finditer(text):
                labels[match.start() : match.end()] = 1
            found.append(labels)
        return found

    return Hypotheses((name,), function, key)


def words(*wanted: str) -> list[Hypotheses]:
    """Label the characters of each whole-word occurrence, or the matching elements of a list record."""
    return [_from_sequence(f"word {word}", word, (word,), whole=True) for word in wanted]


def ngrams(*wanted: str | Sequence[Any]) -> list[Hypotheses]:
    """Label the symbols (characters or list elements) of each occurrence of an n-gram."""
    return [
        _from_sequence(
            f"{len(gram)}-gram {gram if isinstance(gram, str) else ' '.join(map(str, gram))}", gram, tuple(gram)
        )
        for gram in wanted
    ]


def _from_sequence(name: str, text: str | Sequence[Any], parts: tuple[Any, ...], *, whole: bool = False) -> Hypotheses:
    if not len(text):
        raise InspectionError("an n-gram or a word must have at least one symbol")
    as_text = text if isinstance(text, str) else "".join(map(str, text))
    # Occurrences may overlap, so search with a lookahead.
    begins = re.compile(rf"(?<!\w){re.escape(as_text)}(?!\w)" if whole else f"(?={re.escape(as_text)})")

    def function(block: Block) -> list[Array]:
        found = []
        for record in block.records:
            labels = np.zeros(len(record), np.uint8)
            if isinstance(record, str):
                for match in begins.finditer(record):
                    labels[match.start() : match.start() + len(as_text)] = 1
            else:
                for place in range(len(record) - len(parts) + 1):
                    if tuple(record[place : place + len(parts)]) == parts:
                        labels[place : place + len(parts)] = 1
            found.append(labels)
        return found

    return Hypotheses((name,), function, f"sequence {whole} {parts!r}")


def frequent_ngrams(records: Iterable[Sequence[Any]], length: int, count: int) -> list[Hypotheses]:
    """Create hypotheses for the n-grams that occur in the most records, most frequent first."""
    seen: Counter[Any] = Counter()
    for record in records:
        seen.update({_hashable(record[place : place + length]) for place in range(len(record) - length + 1)})
    # Break ties by text, so that the choice is deterministic.
    return ngrams(*(gram for gram, _ in sorted(seen.items(), key=lambda item: (-item[1], repr(item[0])))[:count]))


def _hashable(gram: Sequence[Any]) -> Any:
    return gram if isinstance(gram, str) else tuple(gram)


def annotated(given: Mapping[str, Any]) -> list[Hypotheses]:
    """Create hypotheses from existing labels for all the data, in order: one per record or one per symbol."""
    return [_from_labels(name, values) for name, values in given.items()]


def masks(given: Mapping[str, Any]) -> list[Hypotheses]:
    """Create hypotheses from image masks, (records, height, width), for all the data in order.

    If a layer has a lower resolution, the mask is sampled at the centre of each cell.
    """
    for name, values in given.items():
        if np.ndim(values) != 3:
            raise WrongShape(f"the mask {name!r} has the shape {np.shape(values)}; expected (records, height, width)")
    return annotated(given)


def _from_labels(name: str, values: Any) -> Hypotheses:
    index = pandas_index(values)
    if getattr(values, "dtype", None) == object and np.ndim(values) == 1:  # noqa: E721 - a dtype
        values = list(values)  # a pandas column of lists
    ragged = isinstance(values, list | tuple) and bool(values) and np.ndim(values[0]) > 0
    held = [np.asarray(each) for each in values] if ragged else np.asarray(values)
    if not isinstance(held, list) and not held.ndim:
        raise WrongLabels(f"{name!r} needs a function or labels for each record, not a {type(values).__name__}")

    def function(block: Block) -> Any:
        if block.places.max() >= len(held):
            raise WrongShape(f"the annotation {name!r} has {counted(len(held), 'record')}, and the data have more")
        return [held[place] for place in block.places] if isinstance(held, list) else held[block.places]

    content = digest([each.tolist() for each in held] if isinstance(held, list) else held)
    return Hypotheses((name,), function, f"given {content}", records=len(held), index=index)
