"""Things as people and notebooks want them: a line, a table in HTML, a frame of pandas."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from replica.metadata.errors import MissingLibrary
from replica.output import html_text, printable

if TYPE_CHECKING:
    import pandas as pd

ROWS_SHOWN: Final = 50
"""Rows of a table in a notebook; the rest are counted."""

VALUE_CHARACTERS_MAX: Final = 60
PROPERTIES_SHOWN: Final = 4

Row = Mapping[str, Any]


def object_repr(kind: str, label: str, identity: int, state: str, properties: Mapping[str, Any]) -> str:
    """An object in a line."""
    facts = [state] if state else []
    facts += [f"{name}={_cell(value)}" for name, value in sorted(properties.items())[:PROPERTIES_SHOWN]]
    if len(properties) > PROPERTIES_SHOWN:
        facts.append("…")
    return f"<{' '.join([kind, printable(label), f'id={identity}', *facts])}>"


def to_frame(rows: Sequence[Row], index: str | None = "id") -> pd.DataFrame:
    """A frame with a column for everything that a row has. Raises `MissingLibrary`."""
    try:
        import pandas as pd
    except ImportError:
        raise MissingLibrary("frames are those of pandas: pip install 'synod[data]'") from None
    made = pd.DataFrame(list(rows), columns=_columns(rows) or ([index] if index else None))
    return made if index is None else made.set_index(index)


def html_table(rows: Sequence[Row]) -> str:
    """A table for notebooks. Whatever is in it is text."""
    columns = _columns(rows)
    head = "".join(f"<th>{html_text(name)}</th>" for name in columns)
    body = "".join(
        f"<tr>{''.join(f'<td>{html_text(_cell(row.get(name)))}</td>' for name in columns)}</tr>"
        for row in rows[:ROWS_SHOWN]
    )
    more = f"<p>and {len(rows) - ROWS_SHOWN} more</p>" if len(rows) > ROWS_SHOWN else ""
    return f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>{more}"


def _columns(rows: Sequence[Row]) -> list[str]:
    return list(dict.fromkeys(name for row in rows for name in row))


def _cell(value: Any) -> str:
    if value is None:
        return ""
    text = printable(value if isinstance(value, str) else str(value))
    return text if len(text) <= VALUE_CHARACTERS_MAX else text[: VALUE_CHARACTERS_MAX - 1] + "…"
