"""The templates of the pages, and what they may use."""

from __future__ import annotations

import shlex
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup

from bench.report.formatting import interval, number, ratio_text, share_text
from replica.output import printable_lines


def environment() -> Environment:
    """Where the templates are, and what they may use."""
    env = Environment(
        loader=PackageLoader("bench.report"),
        autoescape=True,  # whatever the ending of a template's name
        undefined=StrictUndefined,
        finalize=_as_text,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    env.filters.update(
        interval=interval,
        signed=_signed,
        share=share_text,
        number=number,
        ratio=ratio_text,
        mebibytes=_mebibytes,
        shell=shlex.join,
    )
    return env


def _as_text(value: Any) -> Any:
    """Whatever a page shows of names and messages is there to be read: a direction mark in them does nothing."""
    return printable_lines(value) if isinstance(value, str) and not isinstance(value, Markup) else value


def _signed(share: float) -> str:
    return f"{share:+.0%}"


def _mebibytes(value: float) -> str:
    return f"{value / (1 << 20):,.1f}"
