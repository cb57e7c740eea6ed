"""The console's Jinja environment, and its filters for numbers, times, URLs and user text."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse

from replica.text.asset_names import split_name
from replica.text.output import json_text, natural_key, printable, printable_lines
from synod.console.auth.visitors import Visitor, Visitors
from synod.console.settings import Settings
from synod.console.tables.columns import Column, SpelledNumber, duration_ms
from synod.console.web.teams import base_of, team_of
from synod.metadata.model import SERIAL_BITS, AnyObject, Kind, author_of, is_deleted

HERE: Final = Path(__file__).parent

VALUE_CHARACTERS_MAX: Final = 60
"""Longer values are truncated in tables; the object's own page shows them in full."""

PLURALS: Final[dict[Kind, str]] = {"artifact": "artifacts", "execution": "runs", "context": "experiments"}
"""The first segment of an object's URL, by kind."""


def format_number(value: int | float) -> str:  # noqa: PYI041 - integers are formatted differently
    """Format a float with six significant digits, and an integer in full."""
    if isinstance(value, float) and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "∞" if value > 0 else "−∞"
    return f"{value:.6g}".replace("-", "−") if isinstance(value, float) else f"{value:,}".replace(",", "\u202f")


def format_value(value: Any) -> str:
    """Format a property's value in full, on one line."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int | float):
        return value.text if isinstance(value, SpelledNumber) else format_number(value)
    return printable(value if isinstance(value, str) else json_text(value))


def format_short(value: Any) -> str:
    """Format a value, truncated to fit a table cell."""
    text = format_value(value)
    return text if len(text) <= VALUE_CHARACTERS_MAX else text[: VALUE_CHARACTERS_MAX - 1] + "…"


def cells(values: Iterable[Any], columns: Iterable[Column]) -> Markup:
    """Render a row's cells. Done in Python because a table has a thousand, which dominate the rendering time."""
    parts = []
    for value, column in zip(values, columns, strict=True):
        if type(value) is float:
            whole = brief = format_number(value)  # short, and nothing in it is markup
        else:
            text = format_value(value)
            whole = brief = str(escape(text))
            if len(text) > VALUE_CHARACTERS_MAX:
                brief = str(escape(format_short(value)))
        kind = ' class="number"' if column.numeric else ""
        parts.append(f'<td{kind} title="{whole}">{brief}</td>')
    return Markup("".join(parts))  # noqa: S704 - every part was escaped


def breakable(name: str) -> Markup:
    """Render a name so that a narrow column wraps it after a slash or an underscore."""
    return Markup("<wbr>").join(re.split(r"(?<=[/_])", printable(name)))


def format_time(time_ms: int) -> str:
    """Format a time in UTC; the page's script converts it to the visitor's time zone."""
    if time_ms <= 0:
        return ""
    try:
        return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
    except (ValueError, OverflowError, OSError):
        return ""


def format_duration(time_ms: int | None) -> str:
    """Format a duration with its two largest units."""
    if time_ms is None:
        return ""
    if time_ms < 60_000:
        return f"{time_ms} ms" if time_ms < 1000 else f"{time_ms / 1000:.1f} s"
    minutes, seconds = divmod(time_ms // 1000, 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    return f"{days} d {hours} h" if days else f"{hours} h {minutes} min" if hours else f"{minutes} min {seconds} s"


def name_of(of: AnyObject) -> str:
    """Return an object's name, or else its serial number within its type."""
    return printable(of.name) if of.name else f"#{of.id & (1 << SERIAL_BITS) - 1}"


def object_url(of: AnyObject) -> str:
    return f"/{PLURALS[of.kind]}/{of.id}"


def versions_url(name: str, page: str = "/versions") -> str:
    """Return the URL of an asset's versions. Browsers and proxies normalize some paths; those names go in the query."""
    if not name.isprintable() or {"", ".", ".."} & set(name.split("/")):
        return build_url(page, {"name": name})
    return f"{page}/{quote(name)}"


def build_url(path: str, parameters: Mapping[str, Any] | Iterable[tuple[str, Any]] = ()) -> str:
    """Append a query string to a path, leaving out empty parameters."""
    pairs = parameters.items() if isinstance(parameters, Mapping) else parameters
    query = urlencode([(name, value) for name, value in pairs if value not in {"", None}])
    return f"{path}?{query}" if query else path


class _Base:
    """The base path of the page that is being rendered. It varies by team, and macros see only global variables."""

    def __init__(self) -> None:
        self.current: ContextVar[str] = ContextVar("base")

    def __str__(self) -> str:
        return self.current.get()


_BASE: Final = _Base()


@functools.cache
def _environment() -> Environment:
    """Return the templates. Their URL helpers add the base path; those of this module do not."""
    base = _BASE.current.get
    environment = Environment(
        loader=FileSystemLoader(HERE / "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters |= {
        "format_value": format_value,
        "format_short": format_short,
        "cells": cells,
        "breakable": breakable,
        "format_time": format_time,
        "name_of": name_of,
        "split_name": split_name,
        "natural_order": lambda names: sorted(set(names), key=natural_key),
        "object_url": lambda of: base() + object_url(of),
        "versions_url": lambda name: base() + versions_url(name),
        "model_url": lambda name: base() + versions_url(name, "/models"),
        "duration": lambda run: format_duration(duration_ms(run)),
        "author_of": author_of,
        "is_deleted": is_deleted,
        "printable": printable,
        "printable_lines": printable_lines,
    }
    names: dict[str, Any] = {"base": _BASE, "build_url": lambda path, query=(): base() + build_url(path, query)}
    environment.globals |= names
    return environment


def redirect(request: Request, path: str, *, status: int = 303) -> RedirectResponse:
    """Redirect to a path within the console. The URL names no host, so it holds behind any proxy."""
    return RedirectResponse(base_of(request) + path, status_code=status)


def requested_path(request: Request) -> str:
    """Return the request's path and query, without the base path."""
    query = request.scope["query_string"].decode("latin-1")
    return quote(request.scope["path"]) + (f"?{query}" if query else "")


def render_page(request: Request, template: str, *, status: int = 200, **values: Any) -> HTMLResponse:
    """Render a template for the request's visitor, and set the session cookie."""
    visitors: Visitors = request.app.state.visitors
    visitor: Visitor = request.state.visitor
    settings: Settings = request.app.state.settings
    _BASE.current.set(base_of(request))
    text = (
        _environment()
        .get_template(template)
        .render(
            path=request.url.path,
            here=requested_path(request),
            form_key=visitor.form_key,
            console_base=settings.base,
            serves_teams=settings.teams,
            team=team_of(request),
            has_mlflow_ui=settings.mlflow_ui is not None,
            has_single_sign_on=bool(settings.oidc_issuer),
            public_origin=settings.public_origin,
            signed_in=visitor.signed_in,
            user=visitor.caller.name if hasattr(visitor, "caller") else "",
            now_ms=int(datetime.now(UTC).timestamp() * 1000),
            **values,
        )
    )
    response = HTMLResponse(text, status_code=status)
    visitors.set_cookie(request, response, visitor.session)
    return response
