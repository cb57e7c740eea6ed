"""Parameters that arrive as text are stored as the numbers they spell. A tag keeps an unusual spelling. No I/O."""

from __future__ import annotations

import json
import math
import re
from collections import defaultdict
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from synod.metadata.model import SPELLING_TAG_PREFIX, AnyObject

# Leading zeros mark an identifier, such as a postal code, and not a number.
_NUMBER: Final = re.compile(r"[+-]?(?:(?:0|[1-9][0-9]*)(\.[0-9]*)?|(\.[0-9]+))([eE][+-]?[0-9]{1,3})?")
NUMBER_CHARACTERS_MAX: Final = 64

_HASH: Final = re.compile(r"(?=.{7})[0-9]+e[0-9]+")
"""An abbreviated hash, such as that of a Git commit, that happens to spell a number."""

_KINDS: Final = {"text": (str,), "number": (int, float), "flag": (bool,)}

_MLFLOW_RUN_ID: Final = re.compile(r"[0-9a-f]{32}")


def parse_param(text: str) -> bool | int | float | str:
    """Return the native value of a parameter: the number or boolean that it spells, or else the text."""
    if text in {"True", "False"}:
        return text == "True"
    match = _NUMBER.fullmatch(text) if len(text) <= NUMBER_CHARACTERS_MAX else None
    if match is None:
        return text
    if not any(match.groups()):
        return int(text) if abs(int(text)) < 1 << 63 else text
    return float(text) if math.isfinite(float(text)) else text


def spelling_of(text: str) -> str | None:
    """Return the value of a parameter's spelling tag, or None if it needs none."""
    return None if str(parse_param(text)) == text else text


def format_param(value: Any, spelling: str | None = None) -> str:
    """Return the text of a native parameter. A spelling is ignored once the native API has changed the value."""
    return spelling if spelling is not None and str(parse_param(spelling)) == str(value) else str(value)


def logged_text(name: str, value: Any, tags: Mapping[str, str]) -> Any:
    """Return a number or boolean as it was logged, given the run's tags, and any other value as it is."""
    return format_param(value, tags.get(SPELLING_TAG_PREFIX + name)) if isinstance(value, int | float) else value


def literals_of(name: str, params: Mapping[str, Any]) -> list[str]:
    """Return the ways in which Python and JSON print a parameter that is None or a list; nothing for other values."""
    value = params.get(name)
    if isinstance(value, list):  # it may have been logged as a tuple
        return [str(value), str(tuple(value)), json.dumps(value, ensure_ascii=False)]
    return ["None"] if value is None and name in params else []


def param_part(name: str, part: str, params: Mapping[str, Any], tags: Mapping[str, str]) -> Any:
    """Return a parameter as a query compares it. A list stands for its elements, and None is NULL.

    Without a ``part``, text is the number that it spells, as YAML's ``1e-3`` is; ``stored`` leaves it as it is.
    ``text``, ``number`` and ``flag`` serve tests of equality. For those, a value of another kind is an empty list: it
    differs from every constant, whereas nothing is known of a missing one. For ``literal``, see `literals_of`.
    """
    value = params.get(name)
    if part == "literal":
        return literals_of(name, params)
    if part == "stored" or name not in params:
        return value
    if part == "text":
        value = logged_text(name, value, tags)
    else:
        value = list(map(_parse_text, value)) if isinstance(value, list) else _parse_text(value)
    return value if not part or type(value) in {list, *_KINDS[part]} else []


def _parse_text(value: Any) -> Any:
    return parse_param(value) if isinstance(value, str) else value


def may_be_literal(text: str) -> bool:
    """Return True if `literals_of` can return this text."""
    return text == "None" or text.startswith(("[", "("))


class TextColumns:
    """Decides which parameters of a table are labels, and so keep their text. Add all rows before converting any.

    A column holds labels if some of its values are text or hashes, or if different labels have become the same number.
    A word of letters only, such as ``None`` or ``auto``, is a usual setting of a numeric parameter, and does not count.
    """

    def __init__(self) -> None:
        self._with_text: set[str] = set()
        self._spelled: dict[tuple[str, float], set[str]] = defaultdict(set)
        self._plain: dict[str, set[float]] = defaultdict(set)
        self._merged: set[str] | None = None

    def add(self, params: Mapping[str, Any], tags: Mapping[str, str]) -> None:
        """Add a run's parameters."""
        for name, value in params.items():
            if isinstance(value, str) and not value.isalpha():
                self._with_text.add(name)
            elif isinstance(value, float) and SPELLING_TAG_PREFIX + name in tags:
                self._spelled[name, value].add(text := logged_text(name, value, tags))
                if _HASH.fullmatch(text):
                    self._with_text.add(name)
            elif isinstance(value, float):
                self._plain[name].add(value)

    def convert(self, run: AnyObject, params: Mapping[str, Any], tags: Mapping[str, str]) -> dict[str, Any]:
        """Return a run's parameters as the table shows them. A number that was logged as one stays so beside text."""
        if self._merged is None:
            self._merged = {
                name
                for (name, value), texts in self._spelled.items()
                if _are_different_labels(texts | {str(value)} if value in self._plain[name] else texts)
            }
        # `start_run` gives a run with a key such an id too, but it also records the command.
        sent_text = _MLFLOW_RUN_ID.fullmatch(run.external_id or "") and "command" not in run.properties
        labels = self._merged | {
            name for name in self._with_text.intersection(params) if sent_text or SPELLING_TAG_PREFIX + name in tags
        }
        return {**params, **{name: logged_text(name, params[name], tags) for name in labels.intersection(params)}}


def _are_different_labels(texts: set[str]) -> bool:
    """Return True if spellings of one float differ in more than notation: in lost digits, or as 3.1 and 3.10."""
    fractions = {text.partition(".")[2] for text in texts if "e" not in text.lower()} - {""}
    return len(texts) > 1 and (len(fractions) > 1 or len(set(map(Decimal, texts))) > 1)
