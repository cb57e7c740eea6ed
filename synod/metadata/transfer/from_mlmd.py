"""Import reader for an ML Metadata (MLMD) SQLite file. It needs no MLMD library, and does not modify the file.

Types, artifacts, executions, contexts and properties map directly. Events become input and output edges with their
paths as roles; attributions and associations become memberships. MLMD allows several events between an artifact and an
execution, but this store has one edge in each direction, so the rest are counted as left out.
"""

from __future__ import annotations

import base64
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

from google.protobuf.any_pb2 import Any as AnyMessage
from google.protobuf.message import DecodeError
from google.protobuf.struct_pb2 import Struct, Value

from synod.metadata.model import (
    ARCHIVED,
    CANCELED,
    COMPLETE,
    FAILED,
    LIVE,
    OBJECT_BYTES_MAX,
    RUNNING,
    Kind,
    ValueType,
)
from synod.metadata.model.redaction import without_url_secrets
from synod.metadata.objects.properties import PROPERTIES_MAX, PROPERTY_NAME_BYTES_MAX
from synod.metadata.storage.codec import encode
from synod.metadata.transfer.databases import (
    ColumnType,
    column_names,
    convert_columns,
    count_rows,
    ensure_index,
    open_database,
)
from synod.metadata.transfer.files import TransferFileError
from synod.metadata.transfer.records import (
    EdgeRecord,
    FormerOrigins,
    Header,
    LeftOut,
    ObjectRecord,
    SourceRecord,
    TypeRecord,
    escape_floats,
)

KINDS: Final[dict[int, Kind]] = {0: "execution", 1: "artifact", 2: "context"}
VALUES: Final[dict[int, ValueType]] = {1: "int", 2: "float", 3: "str", 4: "json", 5: "json", 6: "bool"}
STATES: Final[dict[Kind, dict[int, str]]] = {
    "execution": {2: RUNNING, 4: FAILED, 6: CANCELED},
    "artifact": {3: ARCHIVED, 4: ARCHIVED},
    "context": {},
}
"""The MLMD states with a counterpart here. Other executions become complete, and other artifacts live."""

INPUTS: Final = frozenset({2, 3, 5})
OUTPUTS: Final = frozenset({1, 4, 6, 7})
"""MLMD event types."""

STRUCT: Final = "mlmd-struct::"

TABLES: Final = frozenset(
    {"Type", "Artifact", "Execution", "Context", "Event", "EventPath", "Attribution", "Association", "ParentContext"}
    | {"TypeProperty", "ArtifactProperty", "ExecutionProperty", "ContextProperty", "MLMDEnv"}
)
"""The tables that are imported. The rows of any other are counted as left out."""

OVERFLOW: Final = "mlmd.more"
"""The custom property that holds those which are too many, or whose names are too long."""

PROPERTIES_BYTES_MAX: Final = OBJECT_BYTES_MAX - (16 << 10)

_ID_COLUMN: Final = re.compile(r"(?!external_)(\w+_)?id|type")
_COLUMN_TYPES: Final[dict[str, ColumnType]] = {
    **dict.fromkeys(("bool_value", "is_custom_property", "is_index_step"), "boolean"),
    **dict.fromkeys(("int_value", "step_index", "data_type", "type_kind", "state", "last_known_state"), "integer"),
    **dict.fromkeys(("create_time_since_epoch", "last_update_time_since_epoch"), "integer"),
    "double_value": "number",
}


def read_mlmd(path: Path) -> Iterator[SourceRecord]:
    """Yield the records of a database. Raises `TransferFileError`."""
    if not path.is_file():
        raise TransferFileError(f"{path}: there is no such file")
    try:
        with closing(open_database(path)) as db:
            tables = {row[0] for row in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
            missing = {"Type", "TypeProperty", "Artifact", "Execution", "Context", "Event"} - tables
            if missing:
                raise TransferFileError(f"{path}: not an ML Metadata database: there is no table {min(missing)!r}")
            for table in tables:
                ids = [name for name in column_names(db, table) if _ID_COLUMN.fullmatch(name)]
                if convert_columns(db, table, _COLUMN_TYPES | dict.fromkeys(ids, "integer")):
                    for name in ids:
                        ensure_index(db, table, name)
            yield from _rows(db)
    except sqlite3.Error as error:
        raise TransferFileError(f"{path}: it cannot be read as ML Metadata's database: {error}") from None


def _rows(db: sqlite3.Connection) -> Iterator[SourceRecord]:
    names = _type_names(db)
    yield from _origins(db, list(names.values()))
    declared: dict[int, dict[str, ValueType]] = {}
    for row in db.execute("SELECT type_id, name, data_type FROM TypeProperty ORDER BY type_id, name"):
        of_type = declared.setdefault(row["type_id"], {})
        if _is_storable(row["name"]) and len(of_type) < PROPERTIES_MAX:  # the values of the others become custom
            of_type[row["name"]] = VALUES.get(row["data_type"], "json")
    for row in db.execute("SELECT * FROM Type ORDER BY id"):
        yield TypeRecord(
            kind=KINDS[row["type_kind"]],
            name=names[row["id"]],
            properties=declared.get(row["id"], {}),
            description=row["description"] or "",
        )
    for kind in ("context", "artifact", "execution"):
        yield from _objects(db, kind, names, declared)
    yield from _edges(db)
    for (table,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name").fetchall():
        if table not in TABLES and not table.startswith("sqlite_") and (count := count_rows(db, table)):
            yield LeftOut(what=f"rows of the table {table}", count=count)


def _origins(db: sqlite3.Connection, types: list[str]) -> Iterator[SourceRecord]:
    """Identify the database by its oldest object, which stays the same while objects and types are added."""
    tables = ("Artifact", "Execution", "Context")
    query = "SELECT create_time_since_epoch FROM {} ORDER BY id LIMIT 1"
    times = [next((row[0] for row in db.execute(query.format(table))), None) for table in tables]
    yield Header(origin=f"mlmd:{min((each for each in times if each is not None), default=0)}")
    # Earlier releases used the first artifact and the types that the database had at the time.
    lists = dict.fromkeys("/".join(types[:count])[:200] for count in range(min(len(types), 100), 0, -1))
    yield FormerOrigins(origins=tuple(f"mlmd:{first}:{each}" for first in {times[0], None} for each in lists))


def _type_names(db: sqlite3.Connection) -> dict[int, str]:
    """Return the type names by id. Each version of a type becomes a separate type."""
    rows = db.execute("SELECT id, name, version FROM Type ORDER BY id").fetchall()
    return {row["id"]: f"{row['name']} {row['version']}" if row["version"] else row["name"] for row in rows}


def _objects(
    db: sqlite3.Connection, kind: Kind, names: dict[int, str], declared: dict[int, dict[str, ValueType]]
) -> Iterator[SourceRecord]:
    table = kind.capitalize()
    # The table names are constants.
    values = f"SELECT * FROM {table}Property WHERE {kind}_id = ?"  # noqa: S608
    state = {"artifact": "state", "execution": "last_known_state"}.get(kind)
    for row in db.execute(f"SELECT * FROM {table} ORDER BY id"):  # noqa: S608
        properties: dict[str, Any] = {}
        custom: dict[str, Any] = {}
        types = declared.get(row["type_id"], {})
        for each in db.execute(values, (row["id"],)):
            is_declared = not each["is_custom_property"] and each["name"] in types
            value = _value(each)
            if is_declared and types[each["name"]] == "float" and isinstance(value, int):
                value = float(value)
            (properties if is_declared else custom)[each["name"]] = escape_floats(value)
        yield from _fit(properties, custom)
        mapped = STATES[kind].get(row[state] or 0) if state else None
        yield ObjectRecord(
            id=f"{kind} {row['id']}",
            kind=kind,
            type=names[row["type_id"]],
            name=row["name"] or None,
            external_id=_optional(row, "external_id"),
            properties=without_url_secrets(properties),
            custom=without_url_secrets(custom),
            create_time_ms=row["create_time_since_epoch"] or 0,
            update_time_ms=row["last_update_time_since_epoch"] or 0,
            state=mapped or {"artifact": LIVE, "execution": COMPLETE}.get(kind, ""),
            uri=without_url_secrets({"uri": row["uri"] or ""})["uri"] if kind == "artifact" else "",
        )


def _optional(row: sqlite3.Row, name: str) -> str | None:
    """Return a column that older schemas lack, or None."""
    return (row[name] or None) if name in row.keys() else None  # noqa: SIM118 - `in` on a row tests its values


def _value(row: sqlite3.Row) -> Any:
    """Return a property's value from whichever column holds it."""
    names = row.keys()
    if "bool_value" in names and row["bool_value"] is not None:
        return bool(row["bool_value"])
    for column in ("int_value", "double_value"):
        if row[column] is not None:
            return row[column]
    text = row["string_value"]
    if isinstance(text, str) and text.startswith(STRUCT):
        with suppress(ValueError, DecodeError):  # then it is a string that only looks like a struct
            return _from_struct(Value(struct_value=Struct.FromString(base64.b64decode(text.removeprefix(STRUCT)))))
    if text is None and "proto_value" in names and row["proto_value"] is not None:
        return _from_any(row["proto_value"])
    if text is None and "byte_value" in names:
        text = row["byte_value"]
    return base64.b64encode(text).decode() if isinstance(text, bytes) else text or ""


def _from_struct(value: Value) -> Any:
    """Convert a struct's value to JSON. Unlike protobuf's own conversion, this accepts infinity and NaN."""
    match value.WhichOneof("kind"):
        case "struct_value":
            return {name: _from_struct(each) for name, each in sorted(value.struct_value.fields.items())}
        case "list_value":
            return [_from_struct(each) for each in value.list_value.values]
        case None | "null_value":
            return None
        case kind:
            return getattr(value, kind)


def _from_any(stored: str | bytes) -> dict[str, str]:
    """Convert a serialized ``google.protobuf.Any``, which MLMD stores in Base64, to its type and Base64 content."""
    try:
        message = AnyMessage.FromString(base64.b64decode(stored) if isinstance(stored, str) else stored)
    except (ValueError, DecodeError):
        return {"@type": "", "value": stored if isinstance(stored, str) else base64.b64encode(stored).decode()}
    return {"@type": message.type_url, "value": base64.b64encode(message.value).decode()}


def _fit(properties: dict[str, Any], custom: dict[str, Any]) -> Iterator[SourceRecord]:
    """Make the properties fit an object, and count those that are too large for that."""
    sizes = [(len(encode((name, value))), name, part) for part in (properties, custom) for name, value in part.items()]
    total = sum(size for size, _, _ in sizes)
    for size, name, part in sorted(sizes, key=itemgetter(0), reverse=True):
        if total <= PROPERTIES_BYTES_MAX:
            break
        total -= size
        del part[name]
        yield LeftOut(what=f"property {name!r}, because an object holds at most {PROPERTIES_BYTES_MAX >> 10} KiB")
    storable = [name for name in custom if _is_storable(name)]
    if len(storable) < len(custom) or len(custom) > PROPERTIES_MAX:
        kept = set(storable[: PROPERTIES_MAX - 1]) - {OVERFLOW}
        custom[OVERFLOW] = {name: custom.pop(name) for name in list(custom) if name not in kept}


def _is_storable(name: str) -> bool:
    return 0 < len(name.encode()) <= PROPERTY_NAME_BYTES_MAX and "\x00" not in name


def _edges(db: sqlite3.Connection) -> Iterator[SourceRecord]:
    paths: dict[int, list[str]] = {}
    for row in db.execute("SELECT * FROM EventPath ORDER BY rowid"):
        step = row["step_index"] if row["is_index_step"] else row["step_key"]
        paths.setdefault(row["event_id"], []).append(str(step))
    seen, duplicates = set(), 0
    for row in db.execute("SELECT * FROM Event ORDER BY id"):
        artifact, execution = f"artifact {row['artifact_id']}", f"execution {row['execution_id']}"
        is_output = row["type"] in OUTPUTS
        if not is_output and row["type"] not in INPUTS:
            yield LeftOut(what="events of an unknown type")
            continue
        if (artifact, execution, is_output) in seen:
            duplicates += 1
            continue
        seen.add((artifact, execution, is_output))
        source, target = (execution, artifact) if is_output else (artifact, execution)
        role = "/".join(paths.get(row["id"], []))
        yield EdgeRecord(kind="output" if is_output else "input", source=source, target=target, role=role)
    if duplicates:
        yield LeftOut(what="further events between an artifact and an execution", count=duplicates)
    for row in db.execute("SELECT context_id, artifact_id FROM Attribution"):
        yield EdgeRecord(kind="member", source=f"artifact {row[1]}", target=f"context {row[0]}")
    for row in db.execute("SELECT context_id, execution_id FROM Association"):
        yield EdgeRecord(kind="member", source=f"execution {row[1]}", target=f"context {row[0]}")
    for row in db.execute("SELECT context_id, parent_context_id FROM ParentContext"):
        yield EdgeRecord(kind="parent", source=f"context {row[0]}", target=f"context {row[1]}")
