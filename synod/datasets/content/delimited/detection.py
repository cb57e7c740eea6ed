"""CSV dialect detection: a guess from the first lines, verified by a strict pass over the whole file."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from msgspec.structs import replace

from replica.text.plurals import counted
from synod.datasets.content.delimited.dialect import FENCE, Dialect, is_blank, is_empty, open_lines, parse, read_rows
from synod.datasets.content.delimited.headers import classify_cell, fill_names, find_header, is_evident_header
from synod.datasets.content.options import ReadOptions, Warn, describe_guess
from synod.datasets.content.tables.formats import TableFile, WrongEncoding, suffix_of
from synod.datasets.missing_values import MISSING
from synod.datasets.non_data_rows import SAMPLE_ROWS, describe_non_data_row, may_be_totals
from synod.filestore.errors import NotATable

SAMPLE_LINES: Final = 300
SEPARATORS: Final = "\t;,|"
"""In order of preference: a comma inside a cell is more common than a tab or a semicolon."""

LINES: Final = Dialect(names=("text",), separator="", quoting=False)
"""Plain text: each line is a row."""

_DECIMAL_COMMA: Final = re.compile(r"[-+]?\d[\d.]*(,\d+)?([eE][-+]?\d+|\s?[%‰€$£])?")


class MalformedRow(NotATable):
    """A row does not parse in the dialect that was tried."""


@dataclass(slots=True)
class ScanResult:
    """The result of reading a whole file in one dialect."""

    dialect: Dialect
    rows: int
    warnings: list[str]
    ragged: bool
    merged: list[tuple[int, bool]]
    """For each quoted cell that seems to swallow whole rows: its first line, and whether a typed column confirms it."""


def detect(file: TableFile, options: ReadOptions, warn: Warn) -> tuple[Dialect, int]:
    """Return a file's dialect and row count. Raises `NotATable`, naming the file and the line."""
    try:
        scan = _detect_quoting(file, Dialect(encoding=file.find_encoding(options.encoding)), options)
    except NotATable as error:
        raise type(error)(str(error) if str(error).startswith(file.name) else f"{file.name}: {error}") from None
    for message in scan.warnings:
        warn(message)
    return scan.dialect, scan.rows


def _detect_quoting(file: TableFile, base: Dialect, options: ReadOptions) -> ScanResult:
    if options.quoting is not None:
        return _scan(file, replace(base, quoting=options.quoting), options)
    literal = "quotes were read as ordinary characters, because {}"
    advice = "set quoting (--quoting or --no-quoting)"
    try:
        quoted = _scan(file, base, options)
    except MalformedRow:
        with open_lines(file, base) as lines:
            escapes = any('\\"' in line for line in lines)
        if escapes and (scan := _try_scan(file, replace(base, escape="\\"), options)):
            scan.warnings.append("a backslash was taken to escape the character after it: set quoting to change that")
            return scan
        scan = _try_scan(file, replace(base, quoting=False), options)
        if scan is None or not _may_be_unquoted(file, scan):
            raise
        scan.warnings.append(f"{literal.format('they do not pair up')}: set quoting to confirm or change that")
        return scan
    if quoted.merged:
        line, numbered = quoted.merged[0]
        scan = _try_scan(file, replace(base, quoting=False), options)
        tabs = quoted.dialect.separator == "\t"
        if scan is not None and (numbered or tabs):
            scan.warnings.append(
                describe_guess(literal.format(f"the one in line {line} would merge several rows"), advice)
            )
            return scan
        if numbered or tabs or (scan is not None and len(quoted.merged) < 3):
            reading = f"the quote in line {line} was taken to begin a cell of several lines that look like rows"
            quoted.warnings.append(describe_guess(reading, advice))
    elif quoted.dialect.separator == "\t" and _has_bare_quotes(file, quoted.dialect):
        scan = _try_scan(file, replace(base, quoting=False), options)
        if scan is not None:
            scan.warnings.append(describe_guess(literal.format("other cells have quotes that are not escaped"), advice))
            return scan
    return quoted


def _has_bare_quotes(file: TableFile, dialect: Dialect) -> bool:
    """Return True if the first lines have a quoted cell and also a quote that no CSV writer would leave."""
    with open_lines(file, dialect) as lines:
        cells = [
            cell for line in islice(lines, SAMPLE_LINES) for cell in line.rstrip("\r\n").split("\t") if '"' in cell
        ]
    return any(cell[0] == '"' for cell in cells) and any(
        '"' not in (cell[0], cell[-1]) and '""' not in cell for cell in cells
    )


def _try_scan(file: TableFile, base: Dialect, options: ReadOptions) -> ScanResult | None:
    try:
        scan = _scan(file, base, options)
    except WrongEncoding:
        raise
    except NotATable:
        return None
    return None if scan.ragged else scan


def _may_be_unquoted(file: TableFile, scan: ScanResult) -> bool:
    """Return False for a file that quotes its header, or that is cut off inside its last quoted cell."""
    if any(len(name) > 1 and name[0] == name[-1] == '"' for name in scan.dialect.names):
        return False
    if scan.dialect.separator == "\t":
        return True
    with open_lines(file, scan.dialect) as lines:
        reader = parse(lines, replace(scan.dialect, quoting=True))
        count = 0
        try:
            for _ in reader:
                count += 1
        except csv.Error as error:
            return count < scan.rows - 1 or "end of data" not in str(error)
    return True


def _guess(file: TableFile, dialect: Dialect, options: ReadOptions, warn: Warn) -> Dialect:
    """Guess the dialect from the first lines. Column names may be empty."""
    dialect = replace(dialect, skip=options.skip_rows or 0, drop_empty=options.empty_rows == "drop")
    text = replace(LINES, encoding=dialect.encoding, skip=dialect.skip, drop_empty=dialect.drop_empty)
    if options.format == "text":
        return text
    with open_lines(file, dialect) as lines:
        sample = list(islice(lines, SAMPLE_LINES))
    if options.format is None:
        _reject_placeholder(sample)
    sample, dialect, separator = _skip_preamble(sample, dialect, options.separator)
    detected = separator is None
    dialect = replace(dialect, separator=separator or _detect_separator(sample, dialect, options))
    rows = [row for row, _ in _records(sample, dialect) if not is_blank(row)]
    undeclared = (separator, options.format, options.header, options.names) == (None, None, None, None)
    if undeclared and suffix_of(file.name) == "txt" and not _is_table(rows, dialect.separator):
        if len(rows) > 1:
            warn("each line was read as one row of the column 'text': set format to text to confirm, or set separator")
        return text
    if detected and _is_one_column(rows, dialect.separator, options, warn):
        dialect = replace(dialect, separator="")
    if _is_spaced(sample, dialect.separator):
        dialect = replace(dialect, spaced=True)
    records = _records(sample, dialect)
    start, names = find_header([row for row, _ in records], options, warn)
    return replace(dialect, names=tuple(names), skip=dialect.skip + (records[start - 1][1] if start else 0))


def _skip_preamble(sample: list[str], dialect: Dialect, separator: str | None) -> tuple[list[str], Dialect, str | None]:
    """Skip Markdown's code fences and Excel's ``sep=`` line, which gives the separator unless there is one."""
    if sample and sample[0].startswith(FENCE):
        dialect = replace(dialect, fenced=True)
        sample = ["\n" if line.startswith(FENCE) else line for line in sample]
    if sample and (declared := re.fullmatch(r'(?i)sep=([^"\r\n])\r?\n?', sample[0])):
        return sample[1:], replace(dialect, skip=dialect.skip + 1), separator or declared[1]
    return sample, dialect, separator


def _is_spaced(sample: Sequence[str], separator: str) -> bool:
    """Return True if a space follows every separator in the first line that has one."""
    if separator in {"", " "}:
        return False
    first = next((line for line in sample if separator in line), "")
    return 0 < first.count(separator) == first.count(f"{separator} ")


def _reject_placeholder(sample: Sequence[str]) -> None:
    """Raise `NotATable` for a Git LFS pointer, or for a web page that was downloaded instead of the data."""
    first = next((line.strip().lower() for line in sample if line.strip()), "")
    if first.startswith("version https://git-lfs."):
        raise NotATable("is a Git LFS pointer, not the data: run git lfs pull")
    if first.startswith("<!doctype html"):
        raise NotATable("is a web page, not the data: use the address of the raw file, or set format to text")


def _records(sample: Sequence[str], dialect: Dialect) -> list[tuple[list[str], int]]:
    """Parse rows leniently, and return each with the number of its last line."""
    reader = parse(sample, dialect, strict=False)
    try:
        return [(row, reader.line_num) for row in reader]
    except csv.Error as error:
        raise MalformedRow(f"line {dialect.skip + reader.line_num} is not CSV: {error}") from None


def _detect_separator(sample: Sequence[str], dialect: Dialect, options: ReadOptions) -> str:
    """Return the separator that gives most rows the same width; empty if there is one column."""
    best, found = (0.0, False, 0), ""
    for separator in SEPARATORS:
        if (separator == "," == options.decimal) and any(other in "".join(sample) for other in "\t;"):
            continue
        widths = [len(row) for row, _ in _records(sample, replace(dialect, separator=separator)) if not is_blank(row)]
        counted = Counter(width for width in widths if width > 1)
        if not counted:
            continue
        modal_width, count = counted.most_common(1)[0]
        if widths[0] > 1 or 2 * count >= len(widths):
            score = (count / len(widths), separator in "\t;", modal_width)
            if score > best:
                best, found = score, separator
    return found


def _is_table(rows: Sequence[list[str]], separator: str) -> bool:
    """Return True if a .txt file has columns, rather than prose with commas in it."""
    if not separator:
        return len(rows) > 2 and is_evident_header(rows[0], rows[1:])
    body = rows[len(rows) // 4 :]
    if len(rows) < 2 or len({len(row) for row in body}) > 1:
        return False
    spaced = all(cell.startswith(" ") for row in body for cell in row[1:])
    return not spaced or any(all(map(classify_cell, column)) for column in zip(*body[1:] or body, strict=True))


def _is_one_column(rows: Sequence[list[str]], separator: str, options: ReadOptions, warn: Warn) -> bool:
    """Return True if a first row of one cell is the header of one column, rather than a title."""
    if not separator or not rows:
        return False
    headed = len(rows[0]) == 1
    cells = [cell for row in rows[headed:] if (cell := ",".join(row)) not in MISSING]
    numbers = separator == "," and all(map(_DECIMAL_COMMA.fullmatch, cells))
    if numbers and (headed or options.decimal == ","):
        return True
    if not headed or rows[0][0].startswith("#"):
        return False
    if options.header:
        return True
    wide = rows[next((index for index, row in enumerate(rows) if len(row) > 1), 0) :]
    prose = all(cell.startswith(" ") for row in wide for cell in row[1:])
    if is_evident_header(wide[0], wide[1:]) or not (prose or any(len(row) != len(wide[0]) for row in wide)):
        return False
    reading = f"the first row has one cell, so {separator!r} was not taken for a separator"
    warn(describe_guess(reading, "set header (--header) to confirm, or separator (--separator)"))
    return True


def _scan(file: TableFile, base: Dialect, options: ReadOptions) -> ScanResult:
    """Guess the rest of the dialect, and check every row against it."""
    warnings: list[str] = []
    dialect = _guess(file, base, options, warnings.append)
    names, width = list(dialect.names), len(dialect.names)
    used = max((number for number, name in enumerate(names, 1) if name), default=1)
    rows = empty = end = 0
    ragged = blank = multiline = False
    merged: list[tuple[int, bool]] = []
    last: list[str] = []
    with open_lines(file, dialect) as lines:
        reader = parse(lines, dialect)
        try:
            for row in reader:
                start, end = end + 1, reader.line_num
                if len(row) != width:
                    if is_blank(row):
                        blank = blank or bool(row)
                        if width > 1:
                            continue
                    elif dialect.separator and any(row[width:]):
                        raise MalformedRow(
                            f"line {dialect.skip + start} has {counted(len(row), 'cell')} and the header {width}: "
                            "put quotes "
                            "around a cell that holds the separator, or set separator or skip_rows"
                        )
                    else:
                        ragged = True
                if dialect.drop_empty and is_empty(row):
                    continue
                if not any(row):
                    rows, empty = rows + 1, empty + 1 if width > 1 or not row else 0
                    continue
                rows, empty, last = rows + 1, 0, row
                while used < width and any(row[used:]):
                    used += 1
                if end > start:
                    multiline = True
                    if len(merged) < 3 and (numbered := _merges_rows(row, dialect)) is not None:
                        merged.append((dialect.skip + start, numbered))
        except csv.Error as error:
            raise MalformedRow(f"line {dialect.skip + end + 1} is not CSV: {error}. Fix it, or set quoting") from None
    if empty and options.empty_rows != "keep":
        rows -= empty
        if used == width > 1:  # with empty columns too, they are the unused cells of a spreadsheet
            warnings.append("rows of separators alone at the end were left out: set empty_rows to keep or drop")
    plain = not (ragged or blank or dialect.spaced or dialect.fenced or dialect.drop_empty or dialect.escape)
    regular = plain and used == width > 1 and dialect.separator.isascii()
    dialect = replace(dialect, names=fill_names(names[:used]), regular=regular, multiline=multiline)
    if used > 1 and options.header is not False:
        count = rows if may_be_totals(last) else min(rows, SAMPLE_ROWS)
        if problem := describe_non_data_row(dialect.names, list(read_rows(file, dialect, count))):
            raise NotATable(problem)
    return ScanResult(dialect, rows, warnings, ragged, merged)


def _merges_rows(row: list[str], dialect: Dialect) -> bool | None:
    """Return None unless a multi-line row's lines look like whole rows; else whether they share a typed column."""
    lines = [line for line in re.split(r"\r\n?|\n", dialect.separator.join(row)) if line]
    split = [line.split(dialect.separator) if dialect.separator else [line] for line in lines]
    whole = [cells for cells in split if len(cells) == len(dialect.names)]
    # Tabs are rare inside cells, so two whole rows among the lines suffice.
    if len(whole) < 2 or (len(whole) < len(split) and dialect.separator != "\t"):
        return None
    return any(all(map(classify_cell, column)) for column in zip(*whole, strict=True))
