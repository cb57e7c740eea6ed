"""Lossless type inference for columns of text.

A column is converted only if every cell of every file fits the type without loss. The postcode 00123, the code 1E5, a
twenty-digit id, the version 3.10 and the ambiguous 1.200 stay text.
"""

from __future__ import annotations

import math
import re
import shlex
from collections.abc import Collection, Iterable, Sequence
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.connectors.parsed_types import NULL_VALUES, suggest_type
from synod.datasets.content.options import ReadOptions, declared_decimal, is_parsed_type
from synod.filestore.errors import NotATable

COMMA: Final = "comma"
"""The pseudo-type of numbers with a decimal comma."""

TYPES: Final[dict[str, Any]] = {
    "int64": pa.int64(),
    "double": pa.float64(),
    COMMA: pa.float64(),
    "bool": pa.bool_(),
    "date32": pa.date32(),
    "timestamp": pa.timestamp("us"),
    "string": pa.string(),
}

# An exponent needs a decimal mark or a sign, or the cell is a code. A double holds 15 digits for certain.
_NUMBER: Final = r"^-?(0|inf|[1-9]\d{0,14}|((0|[1-9]\d{0,14})M\d*|M\d+)([eE][-+]?\d{1,3})?|\d[eE][-+]\d{1,3})$"

PATTERNS: Final = {
    "int64": r"^(0|-?[1-9]\d{0,17})$",  # 18 digits fit into 64 bits
    "double": _NUMBER.replace("M", r"\."),
    COMMA: r"^-?(0|[1-9]\d{0,14})(,\d+([eE][-+]?\d{1,3})?)?$",
    "bool": r"^(true|false|True|False|TRUE|FALSE)$",
    "date32": r"^\d{4}-(0[1-9]|1[0-2])-(0[1-9]|[12]\d|3[01])$",
    "timestamp": r"^\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d(\.\d{1,6})?)?$",
}

WORKBOOK_PATTERNS: Final = PATTERNS | {"timestamp": f"{PATTERNS['timestamp']}|{PATTERNS['date32']}"}
"""A workbook whose times are all midnight gives dates, which belong with the times of the table's other workbooks."""

DISTINCT_VALUES_MAX: Final = 10_000
"""A column with more distinct decimals holds measurements, not versions or codes."""

MINOR_VERSION_MAX: Final = 40

_GROUPED: Final = r"^-?(0|[1-9]\d{0,2}([.,]\d{3})?)$"
_LIST: Final = re.compile(r"-?\d+,(0|[1-9]\d*)")
_CODE_NAME: Final = re.compile(
    r"(?i)(^|[^a-z])(version|ver|release|firmware|code|id|icd|section|chapter|clause)s?[-_ .]?(\d*|no|nr|num|number)$"
)
_AMOUNT_NAME: Final = re.compile(
    r"(?i)price|cost|amount|total|fee|fare|salary|preis|prix|precio"
    r"|(^|[^a-z])(weight|height|width|length|distance|score|rate|ratio|loss|accuracy|temperature)s?($|[^a-z])"
)
_COUNT_NAME: Final = re.compile(r"(?i)(^|[^a-z])(count|pop|population|inhabitants|einwohner|anzahl|habitant(e?s)?)$")


def is_exact(number: str) -> bool:
    """Return True if the nearest double, printed with as many digits, gives this decimal number again."""
    value = float(number)
    if repr(value) == number:
        return True
    if not math.isfinite(value):
        return False
    digits = len(number.lower().partition("e")[0].replace(".", "").lstrip("-0").rstrip("0"))
    written = Decimal(number) if value or not digits else None
    return written in (Decimal(repr(value)), Decimal(f"{value:.{max(digits - 1, 0)}e}"))


MISFIT_ADVICE: Final = ". Correct such cells, or list them in the option missing"


def _all_match(cells: Any, pattern: str) -> bool:
    return pc.all(pc.match_substring_regex(cells, pattern)).as_py() is not False


class TypeInference:
    """Tracks the candidate types of one column, given the cells seen so far."""

    def __init__(self, name: str, options: ReadOptions, patterns: dict[str, str] = PATTERNS) -> None:
        self._patterns = patterns
        self._name, self._thousands = name, options.thousands
        self._missing, self._earlier = options.missing or (), options.earlier_types.get(name)
        self._words = _split_words(name)
        self._decimal = declared_decimal(options)
        self._declared = options.types.get(name)
        if self._declared and is_parsed_type(self._declared):
            self._declared = "string"
        excluded = {".": COMMA, ",": "double"}.get(self._decimal)
        self._candidates = [] if self._declared else [each for each in PATTERNS if each != excluded]
        self._seen = False
        self._misfit = ""
        """The first cell that does not fit the earlier type."""
        self.is_padded = False
        """True if spaces surround a cell that may be converted."""
        self._grouped = True
        """Every cell could be an integer with a thousands separator."""
        self._distinct: set[str] | None = set()
        """The distinct cells, while they are few."""
        self._last_cells: set[str] = set()
        """What `_distinct` held when they became too many."""

    def observe(self, cells: Any) -> None:
        """Narrow the candidates with more cells. Raises `NotATable` if they do not fit a declared type."""
        cells = blank_out(cells, self._missing)
        if self._candidates or self._declared not in {None, "string"}:
            trimmed = pc.utf8_trim_whitespace(cells)
            cells, self.is_padded = trimmed, self.is_padded or not trimmed.equals(cells)
        if self._declared:
            try:
                convert_column(cells, self.resolve(continental=False), self._thousands)
            except pa.ArrowInvalid as error:
                problem = f"the column {self._name!r} is not {self._declared}: {str(error).partition('. ')[0]}"
                raise NotATable(problem + (suggest_type(cells, self._declared) or MISFIT_ADVICE)) from None
        if not self._candidates:
            return
        cells = pc.filter(cells, pc.invert(pc.is_in(cells, NULL_VALUES)))
        if not len(cells):
            return
        cells, self._seen = strip_thousands(cells, self._thousands), True
        if self._earlier in self._candidates:
            misfits = cells.filter(pc.invert(pc.match_substring_regex(cells, self._patterns[self._earlier])))
            self._misfit = misfits[0].as_py() if len(misfits) else ""
        for sample in (cells[:16], cells):  # a short prefix rules out most candidates cheaply
            self._candidates = [each for each in self._candidates if _all_match(sample, self._patterns[each])]
        if not self._candidates:
            return
        if self._candidates[0] in {"date32", "timestamp"}:
            try:
                pc.cast(cells, TYPES[self._candidates[0]])
            except pa.ArrowInvalid:  # the 30th of February
                self._candidates = []
            if pc.any(pc.starts_with(cells, "0000")).as_py():  # Python has no year 0
                self._candidates = []
        elif self._candidates[0] != "bool":
            self._observe_numbers(cells)

    def _observe_numbers(self, cells: Any) -> None:
        self._grouped = self._grouped and _all_match(cells, _GROUPED)
        if self._candidates[0] == "int64":
            cells = cells[:1]  # one integer shows that the column has some
        elif not fit_doubles(pc.replace_substring(cells, ",", ".") if self._candidates[0] == COMMA else cells):
            self._candidates = []
        if self._distinct is not None:
            distinct = pc.unique(cells)
            self._distinct.update(distinct[: DISTINCT_VALUES_MAX + 1].to_pylist())
            if len(self._distinct) > DISTINCT_VALUES_MAX:
                self._last_cells, self._distinct = self._distinct, None

    @property
    def decimal_mark(self) -> str | None:
        """The decimal mark, if the column has one that cannot be a thousands separator."""
        return None if self._grouped or not self._candidates else {"double": ".", COMMA: ","}.get(self._candidates[0])

    def may_hold_lists(self, *, expects_points: bool) -> bool:
        """Return True if a decimal comma was only inferred, and every cell could be a list, such as 1,10.

        Unless the table suggests a decimal point, that takes a trailing zero which pads nothing, as in 1,10 beside 2,3.
        """
        cells = [each for each in self._distinct or self._last_cells if "," in each]
        if self._decimal or self._earlier or not cells or not all(map(_LIST.fullmatch, cells)):
            return False
        fractions = {each.partition(",")[2] for each in cells}
        has_odd_zero = len(set(map(len, fractions))) > 1 and any(len(f) > 1 and f.endswith("0") for f in fractions)
        return expects_points or has_odd_zero

    def _keep_earlier(self, kind: str) -> str:
        if kind == "string" or kind in self._candidates:
            return kind
        cause = f"has cells such as {self._misfit!r:.80}" if self._misfit else "has cells that it would change"
        raise NotATable(describe_changed_type(self._name, "number_comma" if kind == COMMA else kind, cause))

    def resolve(self, *, continental: bool) -> str:
        """Return the column's type, a key of `TYPES`. In a ``continental`` table a point may separate thousands.

        Raises:
            NotATable: the column cannot keep its earlier type.
        """
        if self._declared:
            return COMMA if (self._declared, self._decimal) == ("double", ",") else self._declared
        if self._earlier:
            return self._keep_earlier(self._earlier if self._earlier in TYPES else "string")
        if not self._seen or not self._candidates:
            return "string"
        kind = self._candidates[0]
        if kind not in {"double", COMMA}:
            return kind
        values = self._distinct or set()
        ambiguous = self._grouped and not self._decimal
        counts = _COUNT_NAME.search(self._words)
        if ambiguous and (kind == COMMA or continental or counts or _look_like_thousands(values)):
            return "string"
        if kind == COMMA:  # only the name can tell: no program writes a version with a comma
            values = {each.replace(",", ".") for each in values if _CODE_NAME.search(self._words)}
        return "string" if _are_codes(self._words, values) else kind


def names_codes(name: str) -> bool:
    """Return True for the name of a column of versions or codes, whose cells only look like numbers or dates."""
    return bool(_CODE_NAME.search(_split_words(name)))


def _split_words(name: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name)


def describe_changed_type(name: str, kind: str, cause: str) -> str:
    """Say that a column cannot keep the type of the earlier version, and name the option that changes it."""
    return (
        f"the column {name!r} is {kind} in the earlier version, but {cause}. A spreadsheet may have rewritten its "
        f"values: correct them, or declare another type with --type {shlex.quote(f'{name}=TYPE')}"
    )


def fit_doubles(cells: Any) -> bool:
    """Return True if `is_exact` holds for every number in an array of text."""
    suspects = pc.filter(cells, pc.match_substring_regex(cells, r"[\d.]{17}|[eE][-+]?\d{3}"))
    shortest = pc.cast(pc.cast(suspects, pa.float64()), suspects.type)
    return all(map(is_exact, pc.filter(suspects, pc.not_equal(suspects, shortest)).to_pylist()))


def _look_like_thousands(values: set[str]) -> bool:
    """Return True for 1.200 beside 950: a program would write 1.2 and 950, or 1.200 and 950.000."""
    padded = [each.endswith("0") for each in values if "." in each]
    return any(padded) and (all(padded) or len(padded) < len(values))


def _are_codes(name: str, values: Iterable[str]) -> bool:
    """Return True if trailing zeros carry meaning, as in the version 3.10, rather than pad, as in the price 3.10."""
    pairs = [each.split(".") for each in values if "." in each]
    if not all(whole.isdecimal() and fraction.isdecimal() for whole, fraction in pairs):
        return False
    fractions = {fraction for _, fraction in pairs}
    if not any(len(each) > 1 and each.endswith("0") for each in fractions):
        return False
    if _CODE_NAME.search(name):
        return True
    widths = set(map(len, fractions))
    if _AMOUNT_NAME.search(name) or len(widths) == 1 or any(len(each) > 1 and each[0] == "0" for each in fractions):
        return False
    collide = len({(whole, fraction.rstrip("0")) for whole, fraction in pairs}) < len(pairs)
    return collide or all(len(each) < 3 and int(each) <= MINOR_VERSION_MAX for each in fractions)


def resolve_types(inferences: dict[str, TypeInference], separators: Collection[str] = ()) -> dict[str, str]:
    """Return the type of each column, using the whole table's separators and decimal marks to resolve ambiguity."""
    marks = {kind.decimal_mark for kind in inferences.values()}
    continental = "," in marks or (";" in separators and "." not in marks)
    kinds = {name: kind.resolve(continental=continental) for name, kind in inferences.items()}
    expects_points = "," in separators or "double" in kinds.values()
    return {
        name: "string" if kind == COMMA and inferences[name].may_hold_lists(expects_points=expects_points) else kind
        for name, kind in kinds.items()
    }


def strip_thousands(cells: Any, thousands: str | None) -> Any:
    """Remove thousands separators that lie between groups of three digits."""
    if thousands is None:
        return cells
    mark = "[ \u00a0\u202f]" if thousands == " " else f"[{thousands}]"
    grouped = pc.match_substring_regex(cells, rf"^-?[1-9]\d{{0,2}}({mark}\d{{3}})+([^\d{thousands}]\d+)?$")
    return pc.if_else(grouped, pc.replace_substring_regex(cells, mark, ""), cells)


def blank_out(cells: Any, missing: Sequence[str]) -> Any:
    """Empty the cells that the option ``missing`` names."""
    return pc.if_else(pc.is_in(cells, pa.array(missing, pa.string())), "", cells) if missing else cells


def convert_column(cells: Any, kind: str, thousands: str | None = None) -> Any:
    """Cast an array of text to one of `TYPES`. Empty cells become null."""
    if kind != "string":
        cells = pc.utf8_trim_whitespace(cells)
    is_null = pc.equal(cells, "") if kind == "string" else pc.is_in(cells, NULL_VALUES)
    if pc.any(is_null).as_py():
        cells = pc.if_else(is_null, pa.scalar(None, pa.string()), cells)
    if kind in {"int64", "double", COMMA}:
        cells = strip_thousands(cells, thousands)
    if kind == COMMA:
        if pc.any(pc.match_substring(cells, ".")).as_py():
            raise pa.ArrowInvalid("a cell has a point, and the decimal mark is a comma: set thousands")
        cells = pc.replace_substring(cells, ",", ".")
    return pc.cast(cells, TYPES[kind])
