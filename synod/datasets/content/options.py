"""`ReadOptions`, which control how files are parsed as a table and are stored with the version."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, Literal

import msgspec

from synod.filestore.errors import ContentError

Warn = Callable[[str], None]
"""Receives a remark on how a file was read. Publishing and checks refuse one that `describe_guess` has worded."""

_GUESS: Final = ", which is a guess: "

TYPE_NAMES: Final = {
    **dict.fromkeys(("string", "str", "text"), "string"),
    **dict.fromkeys(("int64", "int", "integer"), "int64"),
    **dict.fromkeys(("double", "float", "float64"), "double"),
    **dict.fromkeys(("bool", "boolean"), "bool"),
    **dict.fromkeys(("date32", "date", "date32[day]"), "date32"),
    **dict.fromkeys(("timestamp", "datetime", "timestamp[us]"), "timestamp"),
}

_PARSED_TYPES: Final = ("number", "number_comma", "timestamptz")
_TIME_FORMAT: Final = re.compile(r"(?=.*%[Yy])(?!.*(%.).*\1)(?:[^%]|%[YymdbBHIMSp])+")
"""A format of ``strptime`` with a year, in which no directive is repeated."""
_CLOCK_FORMAT: Final = re.compile(r"(?=.*%[HI])(?!.*(%.).*\1)(?:[^%]|%[HIMSp])+")
"""The same for a time of day."""

CENTURIES: Final = range(1000, 9901)


class ReadOptions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """Options for reading a table. An option that is None is detected."""

    format: Literal["csv", "text", "json", "parquet", "arrow", "excel", "files"] | None = None
    """``text`` gives one row per line; ``files`` gives no table. In a mixed directory it selects the files."""
    header: bool | None = None
    names: tuple[str, ...] | None = None
    """Column names. They replace the header if ``header=True``; otherwise the first row is data."""
    skip_rows: int | None = None
    """Lines above the header."""
    separator: str | None = None
    quoting: bool | None = None
    """False: a double quote is an ordinary character."""
    encoding: str | None = None
    """For text without a byte-order mark; UTF-8 by default."""
    decimal: Literal[".", ","] | None = None
    thousands: Literal[".", ",", " ", "'"] | None = None
    types: dict[str, str] = {}
    """By column: string, int64, double, bool, date, timestamp, timestamptz, number, number_comma, or a format of
    dates or times such as ``%d.%m.%Y`` or ``%H:%M``."""
    empty_rows: Literal["keep", "drop"] | None = None
    """How to treat rows with only separators. By default they are kept, except at the end of a file."""
    sheet: str | None = None
    config: str | None = None
    """One of the configurations in a Hugging Face data set card."""
    splits: bool | None = None
    """False: ignore names such as train and test, and read all files as one table. True: skip files in no split."""
    labels: bool | None = None
    """True: each file's directory is its class. False: ignore class directories and metadata files."""
    missing: tuple[str, ...] | None = None
    """Cells that are null in every column, such as R's ``NA``. A number also matches its other spellings."""
    century: int | None = None
    """The first of the hundred years that ``%y`` can mean. With 1950, 63 is 1963 and 24 is 2024."""
    earlier_types: dict[str, str] = {}
    """The types that were inferred for an earlier version, which inference must keep. They are not stored."""


def read_options(given: ReadOptions | Mapping[str, Any] | None) -> ReadOptions:
    """Validate options and normalise their type names. Raises `ContentError`."""
    fields = msgspec.structs.asdict(given) if isinstance(given, ReadOptions) else dict(given or {})
    if isinstance(types := fields.get("types"), Mapping):
        fields["types"] = {column: _type_name(column, kind) for column, kind in types.items()}
    if isinstance(fields.get("missing"), str):
        fields["missing"] = [fields["missing"]]
    if fields.get("separator") in ("\\t", "tab"):
        fields["separator"] = "\t"
    try:
        options = msgspec.convert(fields, ReadOptions)
        io.TextIOWrapper(io.BytesIO(), options.encoding or "utf-8").close()
    except (LookupError, msgspec.ValidationError) as error:
        raise ContentError(f"read options: {error}. Options: {', '.join(ReadOptions.__struct_fields__)}") from None
    if options.separator is not None and (len(options.separator) != 1 or options.separator in '"\r\n\0'):
        raise ContentError(f"the separator {options.separator!r} is not one character other than a quote or line end")
    if options.thousands is not None and options.thousands == options.decimal:
        raise ContentError("the decimal mark and the thousands separator must differ")
    if (options.skip_rows or 0) < 0:
        raise ContentError("skip_rows cannot be negative")
    if options.century is not None and options.century not in CENTURIES:
        raise ContentError(f"century is the first year that two digits can mean, such as 1950, not {options.century}")
    return options


def declared_decimal(options: ReadOptions) -> str:
    """Return the decimal mark that read options state or imply, if any."""
    return options.decimal or {".": ",", ",": "."}.get(options.thousands or "", "")


def is_parsed_type(kind: str) -> bool:
    """Return True for a declared type that `connectors.parsed_types` reads."""
    return kind in _PARSED_TYPES or bool(_TIME_FORMAT.fullmatch(kind)) or is_clock_format(kind)


def is_clock_format(kind: str) -> bool:
    """Return True for a format of times of day, such as ``%H:%M``."""
    return bool(_CLOCK_FORMAT.fullmatch(kind))


def _type_name(column: str, kind: Any) -> str:
    if isinstance(kind, str) and is_parsed_type(kind):
        return kind
    name = TYPE_NAMES.get(str(getattr(kind, "__name__", kind)).lower())
    if name is None:
        raise ContentError(
            f"{kind!r}, the type of {column!r}, is none of string, int64, double, bool, date, timestamp, "
            f"{', '.join(_PARSED_TYPES)}, or a format such as %d.%m.%Y or %H:%M"
        )
    return name


def describe_guess(reading: str, advice: str) -> str:
    """Word a remark about a file that has another plausible reading, with other rows, cells or splits."""
    return f"{reading}{_GUESS}{advice}"


def is_guess(message: str) -> bool:
    """Return True for a remark that `describe_guess` has worded."""
    return _GUESS in message
