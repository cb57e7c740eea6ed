"""Runs SQL checks in DuckDB. A query sees the versions that it names, and no file, network or variable of Python."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final, TypeAlias

import duckdb
import pyarrow as pa

from replica.client import SynodError
from synod.datasets.checks.doubts import resolve_text
from synod.datasets.checks.queries import Query, require_distinct
from synod.datasets.checks.relations import Relation
from synod.datasets.checks.results import Outcome, Report, name_in_split
from synod.datasets.checks.syntax import CHECKED, Syntax, TableName, list_value_functions, quote_name, quote_text
from synod.datasets.checks.zones import choose_zone
from synod.datasets.content import ContentError, Data, ReadOptions

OpenVersion: TypeAlias = Callable[[str], Data]

_CONFIG: Final[dict[str, Any]] = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "python_enable_replacements": False,
}
_TABLE_ADVICE: Final = f'The checked table is called {CHECKED}, and another version "NAME@VERSION", in double quotes'
_FILE_ADVICE: Final = 'a check cannot read files or the network. Publish the table, and name it as "NAME@VERSION"'


def run_queries(
    data: Data,
    queries: Iterable[Query],
    open_version: OpenVersion,
    *,
    examples: int | None,
    options: ReadOptions | None = None,
) -> Report:
    """Run checks on a version, or on one of its splits. A query that fails is undecided, and the others still run.

    Args:
        open_version: opens the other versions that the queries name.
        examples: how many offending rows of each check to return; None for all.
        options: what the reader declares about the version. Each declared type is a check of its own.

    Raises:
        ContentError: the checked version cannot be read, or does not fit the options.
    """
    if examples is not None and examples < 0:
        raise ValueError(f"examples cannot be negative, and is {examples}")
    with tempfile.TemporaryDirectory(prefix="synod-check-") as directory, duckdb.connect(config=_CONFIG) as connection:
        connection.execute(f"SET temp_directory = {quote_text(f'{directory}/duckdb')}")
        connection.execute("SET enable_progress_bar = false")
        connection.execute("SET enable_external_access = false")
        return _Runner(connection, data, options or ReadOptions(), open_version, directory).run(queries, examples)


class _Runner:
    """The checks of one call, which share the columns that have been read."""

    def __init__(
        self, connection: Any, data: Data, options: ReadOptions, open_version: OpenVersion, directory: str
    ) -> None:
        self._connection, self._open_version, self._directory = connection, open_version, directory
        self._options, self._value_functions = options, list_value_functions(connection)
        self._checked = Relation(data, options, directory)
        self._views: dict[tuple[str, str], object] = {}
        self._versions = {CHECKED: data}
        self._relations = {TableName(CHECKED, ""): self._checked}

    def run(self, queries: Iterable[Query], examples: int | None) -> Report:
        parsed = {query: self._parse(query.sql) for query in queries}
        self._read_ahead([each for each in parsed.values() if isinstance(each, Syntax)])
        decided = [(f"type of {name}", self._decide_type(name, examples)) for name in self._checked.misfits]
        require_distinct([*(name for name, _ in decided), *(query.name for query in parsed)])
        for query, syntax in parsed.items():
            fields = self._decide(query.sql, syntax, examples) if isinstance(syntax, Syntax) else _undecided(syntax)
            decided.append((query.name, fields))
        rows, split = len(self._checked), self._checked.data.split_name
        outcomes = [Outcome(name=name_in_split(name, split), rows=rows, **fields) for name, fields in decided]
        others = {name: each.name for name, each in self._versions.items() if name != CHECKED}
        return Report(rows=rows, checks=tuple(outcomes), versions=others)

    def _parse(self, sql: str) -> Syntax | str:
        """Return the reason if the text is not a query."""
        try:
            return Syntax.parse(self._connection, sql, self._value_functions)
        except (ValueError, RecursionError, duckdb.Error) as error:
            return _explain(error)

    def _read_ahead(self, queries: list[Syntax]) -> None:
        """Read what all queries need of the checked version in one pass. A text file is slow to read again."""
        checked = self._checked
        own = [each for each in queries if TableName(CHECKED, "") in each.tables]
        if not checked.is_columnar and any(each.has_star for each in own):
            checked.read(checked.schema.names)
        else:
            checked.read(checked.named({name for each in own for name in each.names}))

    def _decide_type(self, column: str, examples: int | None) -> dict[str, Any]:
        count = len(self._checked.misfits[column])
        cells = self._checked.misfit_cells(column, examples) if count and examples != 0 else None
        return {"result": "failed" if count else "passed", "violations": count, "examples": cells}

    def _decide(self, sql: str, syntax: Syntax, examples: int | None) -> dict[str, Any]:
        """Return the fields of an `Outcome`."""
        try:
            tables = self._open_tables(syntax)
            times = {name: resolve_text(syntax, name, relation) for name, relation in tables.items()}
            select = partial(self._select, tables=tables, times=times)
            self._connection.execute(f"SET TimeZone = {quote_text(choose_zone(syntax, tables.values()))}")
            source = f"query({quote_text(sql)})"
            (count,) = select(f"SELECT count(*) FROM {source}").column(0).to_pylist()
            if not count or examples == 0:
                return {"result": "failed" if count else "passed", "violations": count}
            limit = "" if examples is None else f" LIMIT {examples:d}"
            return {"result": "failed", "violations": count, "examples": select(f"FROM {source}{limit}")}
        except (duckdb.Error, pa.ArrowException, ContentError, SynodError) as error:
            return _undecided(_explain(error))

    def _open_tables(self, syntax: Syntax) -> dict[TableName, Relation]:
        if len({(each.version.lower(), each.split.lower()) for each in syntax.tables}) < len(syntax.tables):
            raise ContentError("it names two tables that differ only in case, which SQL ignores")
        for name in syntax.tables:
            if name.version not in self._versions:
                self._versions[name.version] = self._open_version(name.version)
            if name not in self._relations:
                data = self._versions[name.version]
                options = self._options if name.version == CHECKED else ReadOptions()
                self._relations[name] = Relation(
                    data.split(name.split) if name.split else data, options, self._directory
                )
            self._relations[name].read(self._relations[name].named(syntax.names))
        return {name: self._relations[name] for name in syntax.tables}

    def _select(self, sql: str, tables: Mapping[TableName, Relation], times: Mapping[TableName, Any]) -> Any:
        """Run a query on the columns that have been read. If that fails, it may need the others, as a star does."""
        while True:
            for name, relation in tables.items():
                # Creating a view of 3,000 columns takes 0.1 s, so the next query reuses it if it can.
                view, state = (name.version.lower(), name.split.lower()), (name, relation.read_count, [*times[name]])
                if self._views.get(view) != state:
                    relation.create_view(self._connection, name, times[name])
                    self._views[view] = state
            try:
                return _fetch(self._connection.sql(sql))
            except duckdb.Error:
                if not sum(each.read(each.schema.names) for each in tables.values()):
                    raise


def _fetch(result: Any) -> Any:
    """Return a result as an Arrow table. Intervals become text, because no file format holds Arrow's."""
    casts = ["::VARCHAR" if str(kind) == "INTERVAL" else "" for kind in result.types]
    if any(casts):
        names = map(quote_name, result.columns)
        cells = (f"#{number}{cast} AS {name}" for number, (cast, name) in enumerate(zip(casts, names, strict=True), 1))
        result = result.project(", ".join(cells))
    return result.to_arrow_table()


def _undecided(reason: str) -> dict[str, Any]:
    return {"result": "undecided", "reason": reason}


def _explain(error: Exception) -> str:
    if isinstance(error, duckdb.PermissionException):
        return _FILE_ADVICE
    message = " ".join(re.split(r"\n+LINE \d+:", str(error))[0].split())
    if isinstance(error, duckdb.CatalogException) and "Table with name" in message:
        return f"{message.partition('!')[0]}. {_TABLE_ADVICE}"
    return message
