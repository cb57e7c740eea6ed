"""The Jinja environment and filters for the HTML report templates."""

from __future__ import annotations

import shlex
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup

from bench.report.formatting import (
    duration_text,
    interval,
    latency_note,
    number,
    percent_text,
    percentiles_text,
    ratio_text,
    share_text,
)
from replica.text.output import printable_lines


def environment() -> Environment:
    """Return the Jinja environment."""
    env = Environment(
        loader=PackageLoader("bench.report"),
        autoescape=True,  # regardless of the template's file extension
        undefined=StrictUndefined,
        finalize=_as_text,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    env.filters.update(
        duration=duration_text,
        percent=percent_text,
        interval=interval,
        latency_note=latency_note,
        percentiles=percentiles_text,
        signed=_signed,
        share=share_text,
        number=number,
        ratio=ratio_text,
        mebibytes=_mebibytes,
        shell=shlex.join,
    )
    return env


def _as_text(value: Any) -> Any:
    """Escape control characters, such as direction marks, in all rendered text."""
    return printable_lines(value) if isinstance(value, str) and not isinstance(value, Markup) else value


def _signed(share: float) -> str:
    return f"{share:+.0%}"


def _mebibytes(value: float) -> str:
    return f"{value / (1 << 20):,.1f}"
