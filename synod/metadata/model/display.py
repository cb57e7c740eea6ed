"""Render objects and results as one-line reprs, HTML tables and pandas DataFrames."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from replica.extras import install_command
from replica.text.output import html_text, printable
from replica.text.plurals import counted
from synod.metadata.model.errors import InvalidValue, MissingLibrary

if TYPE_CHECKING:
    import pandas as pd

ROWS_SHOWN: Final = 50
"""Rows of an HTML table; the rest are only counted."""

VALUE_CHARACTERS_MAX: Final = 60
PROPERTIES_SHOWN: Final = 4

Row = Mapping[str, Any]


def object_repr(kind: str, label: str, identity: int, state: str, properties: Mapping[str, Any]) -> str:
    """Format an object's repr."""
    facts = [state] if state else []
    facts += [f"{name}={_cell(value)}" for name, value in sorted(properties.items())[:PROPERTIES_SHOWN]]
    if len(properties) > PROPERTIES_SHOWN:
        facts.append("…")
    return f"<{' '.join([kind, printable(label), f'id={identity}', *facts])}>"


def missing_pandas() -> MissingLibrary:
    """Return the error of a ``to_pandas`` method without pandas."""
    return MissingLibrary(f"to_pandas needs pandas: {install_command('data')}")


def to_frame(rows: Sequence[Row], index: str | None = "id") -> pd.DataFrame:
    """Return the rows as a DataFrame. Raises `MissingLibrary`."""
    try:
        import pandas as pd
    except ImportError:
        raise missing_pandas() from None
    frame = pd.DataFrame(list(rows), columns=_columns(rows) or ([index] if index else None))
    return frame if index is None else frame.set_index(index)


def mark_incomplete(frame: pd.DataFrame, omitted: str, *, is_accepted: bool) -> pd.DataFrame:
    """Set ``attrs["complete"]``. Raises `InvalidValue` if rows are ``omitted`` that the caller may expect."""
    frame.attrs["complete"] = not omitted
    if omitted and not is_accepted:
        raise InvalidValue(
            f"This result has only {counted(len(frame), 'row')}. {omitted} Pass partial=True to accept that."
        )
    return frame


def html_table(rows: Sequence[Row], omitted: str = "") -> str:
    """Return an HTML table for notebooks, with all content escaped."""
    columns = _columns(rows)
    head = "".join(f"<th>{html_text(name)}</th>" for name in columns)
    body = "".join(
        f"<tr>{''.join(f'<td>{html_text(_cell(row.get(name)))}</td>' for name in columns)}</tr>"
        for row in rows[:ROWS_SHOWN]
    )
    more = f"<p>and {len(rows) - ROWS_SHOWN} more</p>" if len(rows) > ROWS_SHOWN else ""
    more += f"<p>{html_text(omitted)}</p>" if omitted else ""
    return f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>{more}"


def _columns(rows: Sequence[Row]) -> list[str]:
    return list(dict.fromkeys(name for row in rows for name in row))


def _cell(value: Any) -> str:
    if value is None:
        return ""
    text = printable(value if isinstance(value, str) else str(value))
    return text if len(text) <= VALUE_CHARACTERS_MAX else text[: VALUE_CHARACTERS_MAX - 1] + "…"
