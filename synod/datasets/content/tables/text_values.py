"""What a filter or a constraint may do with a column of text. Both follow these rules, and guess nothing.

ISO dates and times compare as what they are, and words as text. Other text with digits has no order until its type is
declared: as text, 11:00 comes before 9:30. A placeholder such as NULL is a word, so a question is refused if it
matters whether that is null. A column that is declared as ``string`` is text for certain, and none of this applies.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.connectors.parsed_types import NUMBER_PATTERNS, normalize_numbers, parse_column
from synod.datasets.content.tables.column_types import ColumnType
from synod.datasets.content.tables.type_advice import TIME_PATTERN, fitting_types
from synod.datasets.missing_values import MISSING
from synod.filestore.errors import Undecidable

PLACEHOLDERS: Final = (*MISSING, "Null", "(null)", "<NA>", "NaT")

WORDS, INSTANTS, CLOCK, PERIODS, UNORDERED = "words", "instants", "times of day", "periods", "unordered"

_DAY: Final = r"\d{4}-\d\d-\d\d"
_CLOCK: Final = r"([01]\d|2[0-3]):[0-5]\d(:[0-5]\d(\.\d{1,9})?)?"
_ZONE: Final = r"(Z| UTC| ?[-+]\d\d(:?\d\d)?)"
_PATTERNS: Final = (
    (INSTANTS, rf"^{_DAY}([ T]({_CLOCK}|\d\d){_ZONE}?)?$"),
    (CLOCK, rf"^{_CLOCK}$"),
    # Each of these ISO forms has one width, so its order is that of its text.
    *((PERIODS, rf"^{each}$") for each in (r"\d{4}-(0[1-9]|1[0-2])", r"\d{4}-W\d\d", r"\d{4}-W\d\d-\d")),
    *((PERIODS, rf"^\d{{8}}T\d{{6}}{zone}$") for zone in ("", "Z")),
    (WORDS, r"^\P{Nd}*$"),
)
_HAS_ZONE: Final = rf"([ T][\d:.]+){_ZONE}$"
_NANOSECONDS: Final = r"\.\d{6}0*[1-9]"
_PREFIX: Final = re.compile(r"\d{4}(-\d\d)?")
_PLAIN_NUMBER: Final = r"^-?(0|[1-9]\d*)(\.\d+)?$"
_DATE_LIKE: Final = (
    rf"{TIME_PATTERN}|^\s*\d\d?[-/.](\d\d?|[A-Za-z]{{3,9}})[-/.]\d\d(\d\d)?($|[ T,])"
    r"|\d\d?,? (19|20)\d\d($|[ ,])|\d\d? [A-Za-z]{3,9} \d\d"
)
_CODE: Final = r"^0\d|^\d+\.\d*[1-9]0*$|^\d+$"
"""Digits whose text is all that they mean: 01067 is not 1067, and the version 3.10 is not 3.1."""
_UNIT: Final = r" \pL{1,4}$"
_GROUPED: Final = r"^[1-9]\d{0,2}\.\d{3}$"
_CLOCK_LIKE: Final = r"^\s*\d\d?:\d\d"
_SAMPLE_CELLS: Final = 16


class TextSurvey(NamedTuple):
    """What all cells of a column of text are."""

    kind: str = ""
    """Empty if the column has only nulls and placeholders."""
    example: str = ""
    """For `UNORDERED`, the cell that decided it."""
    pattern: str = ""
    has_zones: bool = False
    has_local_times: bool = False
    has_nanoseconds: bool = False

    @property
    def is_time(self) -> bool:
        """True if `parse_iso` reads the cells."""
        return self.kind in {INSTANTS, CLOCK}


def survey_text(chunks: Iterable[Any]) -> TextSurvey:
    """Classify a column. Reading stops at the first cell that leaves it without an order."""
    found = TextSurvey()
    for chunk in chunks:
        cells = pc.unique(without_placeholders(_as_text(chunk))).drop_null()
        if not len(cells):
            continue
        if not found.kind:
            first = cells[:1]
            kind, pattern = next((each for each in _PATTERNS if _matching(first, each[1])), (UNORDERED, "^$"))
            found = TextSurvey(kind, first[0].as_py(), pattern)
        for part in (cells[:_SAMPLE_CELLS], cells):
            if len(others := part.filter(pc.invert(pc.match_substring_regex(part, found.pattern)))):
                return TextSurvey(UNORDERED, others[0].as_py())
        if found.is_time:
            zoned = len(_matching(cells, _HAS_ZONE))
            found = found._replace(
                has_zones=found.has_zones or zoned > 0,
                has_local_times=found.has_local_times or zoned < len(cells),
                has_nanoseconds=found.has_nanoseconds or len(_matching(cells, _NANOSECONDS)) > 0,
            )
            try:
                parse_iso(cells, found, in_utc=False)
            except pa.ArrowInvalid as error:  # such as 30 February
                quoted = re.search("'(.*)'", str(error))
                return TextSurvey(UNORDERED, quoted[1] if quoted else found.example)
    return found


def survey_constant(text: str) -> TextSurvey:
    """Classify the text that a column is compared with."""
    return survey_text([pa.array([text])]) if text.strip() not in {"", *PLACEHOLDERS} else TextSurvey(WORDS, text)


def without_placeholders(cells: Any) -> Any:
    """Trim an array or an expression of text, and make its blank cells and placeholders null."""
    cells = pc.utf8_trim_whitespace(cells)
    return pc.if_else(pc.is_in(cells, value_set=pa.array(["", *PLACEHOLDERS])), pa.scalar(None, pa.string()), cells)


def parse_iso(cells: Any, survey: TextSurvey, *, in_utc: bool) -> Any:
    """Convert an array or an expression of ISO text to times. Unless ``in_utc``, they are the local times."""
    cells, unit = without_placeholders(cells.cast(pa.string())), "ns" if survey.has_nanoseconds else "us"

    def rewritten(pattern: str, replacement: str) -> Any:
        return pc.replace_substring_regex(cells, pattern=pattern, replacement=replacement)

    if not survey.has_nanoseconds:
        cells = rewritten(r"(\.\d{6})0+", r"\1")
    if survey.kind == CLOCK:
        return rewritten(r"^(.+)$", r"1970-01-01 \1").cast(pa.timestamp(unit)).cast(pa.time64(unit))
    if not in_utc:
        return (rewritten(_HAS_ZONE, r"\1") if survey.has_zones else cells).cast(pa.timestamp(unit))
    cells = rewritten(" UTC$", "Z")
    return rewritten(" ([-+])", r"\1").cast(pa.timestamp(unit, "UTC"))


def find_offsets(cells: Any) -> set[str]:
    """Return the offsets of the ISO times in a column of text, in the form ``+02:00``."""
    texts = _matching(_as_text(cells), rf"^\s*{_DAY}[ T][\d:.]+{_ZONE}\s*$")
    texts = pc.utf8_trim_whitespace(texts)
    written = pc.unique(pc.replace_substring_regex(texts, f"^.*?{_HAS_ZONE}", r"\2")).to_pylist()
    digits = ("+00" if each in {"Z", " UTC"} else each.strip().replace(":", "") for each in written)
    return {f"{each[:3]}:{each[3:] or '00'}" for each in digits}


def compares_in_utc(column: ColumnType, *sides: TextSurvey) -> bool:
    """Return True if all times have a zone. If one side has none, local times are compared. Raises `Undecidable`."""
    if not all(each.has_zones for each in sides):
        return False
    if any(each.has_local_times for each in sides):
        raise Undecidable(
            f"the column {column.name!r} has times with a zone and times without, which have no common order. Correct "
            f"them, or declare which they should be with {column.flag('timestamptz')} or {column.flag('timestamp')}"
        )
    return True


def complete_prefix(text: str, relation: str) -> tuple[str, str]:
    """Rewrite an ordering by a year or a month, such as 2024-07, which lies just before its first day."""
    if relation in {"<", "<=", ">", ">="} and _PREFIX.fullmatch(text):
        return f"{text}-01-01"[: len("YYYY-MM-DD")], "<" if "<" in relation else ">="
    return text, relation


def require_text_order(column: ColumnType, survey: TextSurvey, other: TextSurvey) -> None:
    """Raise `Undecidable` unless the order of the text is that of the values. ``other`` is the other operand."""
    if not survey.kind or not other.kind or (other.kind == WORDS and not other.example):
        return
    if survey.kind == WORDS and (other.kind == WORDS or (other.kind == UNORDERED and other.example[0].isalpha())):
        return
    is_period = other.pattern == survey.pattern or other.kind == INSTANTS or _PREFIX.fullmatch(other.example)
    if survey.kind == PERIODS and is_period and (survey.pattern == other.pattern or "W" not in survey.example):
        return
    raise no_order(column, survey, "" if survey.kind == UNORDERED else other.example)


def no_order(column: ColumnType, survey: TextSurvey, other: str = "") -> Undecidable:
    """Return the error for text that cannot be compared by value. ``other`` describes what it is compared with."""
    problem = f"cannot be compared with {other!r:.80}" if other else "has no order"
    kinds = fitting_types(survey.example) or fitting_types(other)
    advice = " or ".join(map(column.flag, kinds)) if kinds else f"{column.flag('number')} or a format of dates"
    return Undecidable(
        f"the column {column.name!r} is text such as {survey.example!r:.80}, which {problem} until its type is "
        f"declared. Set the option types, as in {advice}. To compare the text itself, pass {column.flag('string')}"
    )


def find_placeholders(chunks: Iterable[Any]) -> list[str]:
    """Return the cells of a column that may stand for a missing value."""
    found: dict[str, None] = {}
    for cells in map(_as_text, chunks):
        matches = cells.filter(pc.is_in(pc.utf8_trim_whitespace(cells), pa.array(PLACEHOLDERS)))
        found |= dict.fromkeys(pc.unique(matches).to_pylist())
    return list(found)


def open_placeholders(column: ColumnType, cells: Sequence[str]) -> Undecidable:
    """Return the error for a question whose answer depends on whether some cells are missing."""
    flags = " ".join(f"--missing {shlex.quote(each)}" for each in cells)
    return Undecidable(
        f"the column {column.name!r} has the text {cells[0]!r}, which may or may not mean a missing value. To read it "
        f"as null, set the option missing: {flags}. To keep it as text, pass {column.flag('string')}"
    )


def may_be_respelt(constant: str, *, numbers: bool = True) -> bool:
    """Return True for an ISO time or a number, whose equality with a column needs `require_one_spelling`."""
    return bool(re.match(f"{_DAY}|{_CLOCK}$", constant) or (numbers and re.match(_PLAIN_NUMBER, constant)))


def require_one_spelling(column: ColumnType, chunks: Iterable[Any], constants: Sequence[str]) -> None:
    """Raise `Undecidable` if cells may spell an ISO time or a number in another way, so that their text differs."""
    wanted = [each for each in constants if may_be_respelt(each)]
    numbers = [each for each in wanted if re.match(_PLAIN_NUMBER, each)]
    values, examples = pa.array(map(float, numbers), pa.float64()), []
    times = {_DATE_LIKE if re.match(_DAY, each) else _CLOCK_LIKE for each in set(wanted).difference(numbers)}
    for chunk in chunks if wanted else ():
        cells = pc.unique(_as_text(chunk)).drop_null()
        cells = cells.filter(pc.invert(pc.is_in(cells, pa.array(constants))))
        for pattern in times:
            suspects = _matching(cells, pattern)
            examples += suspects.filter(pc.invert(pc.match_substring_regex(suspects, f"^{_DAY}$")))[:1].to_pylist()
        if numbers:
            is_code = pc.and_not(pc.match_substring_regex(cells, _CODE), pc.match_substring_regex(cells, _GROUPED))
            examples += _spellings_of(cells.filter(pc.invert(is_code)), values)
        if examples:
            raise no_order(column, TextSurvey(UNORDERED, examples[0]), wanted[0])


def _spellings_of(cells: Any, numbers: Any) -> list[str]:
    """Return a cell that has one of the numbers among its readings, if there is one."""
    bare = pc.replace_substring_regex(cells, _UNIT, "")
    normalized = normalize_numbers(bare)
    for kind, pattern in NUMBER_PATTERNS.items():
        fits = pc.match_substring_regex(normalized, pattern)
        if len(found := cells.filter(fits).filter(pc.is_in(parse_column(bare.filter(fits), kind), numbers))):
            return [found[0].as_py()]
    return []


def _as_text(cells: Any) -> Any:
    return cells.cast(pa.string())


def _matching(cells: Any, pattern: str) -> Any:
    return cells.filter(pc.match_substring_regex(cells, pattern))
