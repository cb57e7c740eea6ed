"""Import reader for an ML Metadata (MLMD) SQLite file. It needs no MLMD library, and does not modify the file.

Types, artifacts, executions, contexts and properties map directly. Events become input and output edges with their
paths as roles; attributions and associations become memberships. MLMD allows several events between an artifact and an
execution, but this store has one edge in each direction, so the rest are counted as left out.
"""

from __future__ import annotations

import base64
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from replica.metadata.model import ARCHIVED, CANCELED, COMPLETE, FAILED, LIVE, RUNNING, Kind, ValueType
from replica.metadata.transfer.files import TransferFileError
from replica.metadata.transfer.records import (
    EdgeRecord,
    Header,
    LeftOut,
    ObjectRecord,
    Record,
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


def read_mlmd(path: Path) -> Iterator[Record]:
    """Yield the records of a database. Raises `TransferFileError`."""
    if not path.is_file():
        raise TransferFileError(f"{path}: there is no such file")
    try:
        with closing(sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", uri=True)) as db:
            db.row_factory = sqlite3.Row
            tables = {row[0] for row in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
            missing = {"Type", "TypeProperty", "Artifact", "Execution", "Context", "Event"} - tables
            if missing:
                raise TransferFileError(f"{path}: not an ML Metadata database: there is no table {min(missing)!r}")
            yield from _rows(db)
    except sqlite3.Error as error:
        raise TransferFileError(f"{path}: it cannot be read as ML Metadata's database: {error}") from None


def _rows(db: sqlite3.Connection) -> Iterator[Record]:
    first = db.execute("SELECT min(create_time_since_epoch) FROM (SELECT * FROM Artifact LIMIT 1)").fetchone()[0]
    names = _type_names(db)
    yield Header(origin=f"mlmd:{first}:{'/'.join(names.values())[:200]}")
    declared: dict[int, dict[str, ValueType]] = {}
    for row in db.execute("SELECT type_id, name, data_type FROM TypeProperty ORDER BY type_id, name"):
        declared.setdefault(row["type_id"], {})[row["name"]] = VALUES.get(row["data_type"], "json")
    kinds = {}
    for row in db.execute("SELECT * FROM Type ORDER BY id"):
        kinds[row["id"]] = KINDS[row["type_kind"]]
        yield TypeRecord(
            kind=KINDS[row["type_kind"]],
            name=names[row["id"]],
            properties=declared.get(row["id"], {}),
            description=row["description"] or "",
        )
    for kind in ("context", "artifact", "execution"):
        yield from _objects(db, kind, names, declared)
    yield from _edges(db)


def _type_names(db: sqlite3.Connection) -> dict[int, str]:
    """Return the type names by id. Each version of a type becomes a separate type."""
    rows = db.execute("SELECT id, name, version FROM Type ORDER BY id").fetchall()
    return {row["id"]: f"{row['name']} {row['version']}" if row["version"] else row["name"] for row in rows}


def _objects(
    db: sqlite3.Connection, kind: Kind, names: dict[int, str], declared: dict[int, dict[str, ValueType]]
) -> Iterator[Record]:
    table = kind.capitalize()
    # The table names are constants.
    values = f"SELECT * FROM {table}Property WHERE {kind}_id = ?"  # noqa: S608
    state = {"artifact": "state", "execution": "last_known_state"}.get(kind)
    for row in db.execute(f"SELECT * FROM {table} ORDER BY id").fetchall():  # noqa: S608
        properties: dict[str, Any] = {}
        custom: dict[str, Any] = {}
        types = declared.get(row["type_id"], {})
        for each in db.execute(values, (row["id"],)):
            is_declared = not each["is_custom_property"] and each["name"] in types
            value = _value(each)
            if is_declared and types[each["name"]] == "float":
                value = float(value)
            (properties if is_declared else custom)[each["name"]] = escape_floats(value)
        mapped = STATES[kind].get(row[state] or 0) if state else None
        yield ObjectRecord(
            id=f"{kind} {row['id']}",
            kind=kind,
            type=names[row["type_id"]],
            name=row["name"] or None,
            external_id=_optional(row, "external_id"),
            properties=properties,
            custom=custom,
            create_time_ms=row["create_time_since_epoch"] or 0,
            update_time_ms=row["last_update_time_since_epoch"] or 0,
            state=mapped or {"artifact": LIVE, "execution": COMPLETE}.get(kind, ""),
            uri=(row["uri"] or "") if kind == "artifact" else "",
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
        from google.protobuf.json_format import MessageToDict
        from google.protobuf.struct_pb2 import Struct

        return MessageToDict(Struct.FromString(base64.b64decode(text.removeprefix(STRUCT))))
    if text is None and "proto_value" in names and row["proto_value"] is not None:
        return base64.b64encode(row["proto_value"]).decode()
    return text if text is not None else ""


def _edges(db: sqlite3.Connection) -> Iterator[Record]:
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
