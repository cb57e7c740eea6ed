"""From values to pages: templates, and how numbers, times and other people's text are written."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape
from starlette.requests import Request
from starlette.responses import HTMLResponse

from replica.console.columns import Column
from replica.console.visitors import Visitor, Visitors
from replica.metadata.model import SERIAL_BITS, AnyObject
from replica.output import json_text, printable, printable_lines

HERE: Final = Path(__file__).parent

VALUE_CHARACTERS_MAX: Final = 60
"""Of a value in a table; the whole stands on the object's own page."""

PLURALS: Final = {"artifact": "artifacts", "execution": "runs", "context": "experiments"}
"""The first part of the address of an object, by its kind."""


def number(value: int | float) -> str:  # noqa: PYI041 - integers are written otherwise
    """Six digits, and what JSON has no word for; integers whole."""
    if isinstance(value, float) and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "∞" if value > 0 else "−∞"
    return f"{value:.6g}".replace("-", "−") if isinstance(value, float) else f"{value:,}".replace(",", "\u202f")


def shown(value: Any) -> str:
    """A property's value, whole, on one line."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int | float):
        return number(value)
    return printable(value if isinstance(value, str) else json_text(value))


def short(value: Any) -> str:
    """A value as it fits a table."""
    text = shown(value)
    return text if len(text) <= VALUE_CHARACTERS_MAX else text[: VALUE_CHARACTERS_MAX - 1] + "…"


def cells(values: Iterable[Any], columns: Iterable[Column]) -> Markup:
    """The cells of a row, as a template would have them: a table has a thousand, and they are most of the work."""
    parts = []
    for value, column in zip(values, columns, strict=True):
        if type(value) is float:
            whole = brief = number(value)  # short, and nothing in it is markup
        else:
            text = shown(value)
            whole = brief = str(escape(text))
            if len(text) > VALUE_CHARACTERS_MAX:
                brief = str(escape(short(value)))
        kind = ' class="number"' if column.numeric else ""
        parts.append(f'<td{kind} title="{whole}">{brief}</td>')
    return Markup("".join(parts))  # noqa: S704 - every part was escaped


def moment(time_ms: int) -> str:
    """A time in UTC; scripts show it in the visitor's zone."""
    if time_ms <= 0:
        return ""
    try:
        return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
    except (ValueError, OverflowError, OSError):
        return ""


def name_of(of: AnyObject) -> str:
    """What an object is called, or its number within its type."""
    return printable(of.name) if of.name else f"#{of.id & (1 << SERIAL_BITS) - 1}"


def address_of(of: AnyObject) -> str:
    """The page of an object."""
    return f"/{PLURALS[of.kind]}/{of.id}"


def versions_of(name: str) -> str:
    """The page of what has versions. In a path a browser takes dots for folders, and a line break ends it."""
    if "\n" in name or {".", ".."} & set(name.split("/")):
        return address("/versions", {"name": name})
    return f"/versions/{quote(name)}"


def address(path: str, parameters: Mapping[str, Any] | Iterable[tuple[str, Any]] = ()) -> str:
    """A path with a query; empty parameters are left out."""
    pairs = parameters.items() if isinstance(parameters, Mapping) else parameters
    query = urlencode([(name, value) for name, value in pairs if value not in {"", None}])
    return f"{path}?{query}" if query else path


def _environment() -> Environment:
    made = Environment(
        loader=FileSystemLoader(HERE / "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    made.filters |= {
        "shown": shown,
        "short": short,
        "cells": cells,
        "moment": moment,
        "name_of": name_of,
        "address_of": address_of,
        "versions_of": versions_of,
        "printable": printable,
        "printable_lines": printable_lines,
    }
    made.globals["address"] = address
    return made


TEMPLATES: Final = _environment()


def page(request: Request, template: str, *, status: int = 200, **values: Any) -> HTMLResponse:
    """A page for the visitor who asked."""
    visitors: Visitors = request.app.state.visitors
    visitor: Visitor = request.state.visitor
    text = TEMPLATES.get_template(template).render(
        path=request.url.path,
        here=str(request.url.path) + (f"?{request.url.query}" if request.url.query else ""),
        form_key=visitor.form_key,
        signed_in=visitor.signed_in,
        now_ms=int(datetime.now(UTC).timestamp() * 1000),
        **values,
    )
    response = HTMLResponse(text, status_code=status)
    visitors.remember(response, visitor.name, secure=request.url.scheme == "https")
    return response
