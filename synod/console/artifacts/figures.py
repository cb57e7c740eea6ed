"""Finds the data of a Plotly figure in its JSON or HTML file. Only a sandboxed frame may draw the result."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, Final

FIGURE_SUFFIXES: Final = (".json", ".html", ".htm")

FIGURE_BYTES_MAX: Final = 32 << 20
"""An HTML file may hold all of plotly.js, which is 5 MB."""

_CALL: Final = re.compile(r'Plotly\.newPlot\(\s*"[^"]{1,200}",\s*(?=\[)')
_DECODER: Final = json.JSONDecoder(parse_constant=lambda _: None)  # browsers read no NaN
_COMMA: Final = re.compile(r"\s*,\s*")
_FRAMES: Final = re.compile(r"Plotly\.addFrames\('[^']{1,200}',\s*(?=\[)")


def parse_figure(name: str, content: bytes) -> dict[str, Any] | None:
    """Return the ``data``, ``layout`` and ``frames`` of a figure, or None if the file holds something else."""
    with suppress(ValueError, RecursionError):
        text = content.decode("utf-8-sig")
        figure = _DECODER.decode(text) if name.lower().endswith(".json") else _from_html(text)
        if not isinstance(figure, dict) or not isinstance(figure.get("layout"), dict):
            return None
        traces, frames = figure.get("data"), figure.get("frames", [])
        if isinstance(traces, list) and isinstance(frames, list) and all(isinstance(each, dict) for each in traces):
            return {"data": traces, "layout": figure["layout"], "frames": frames}
    return None


def _from_html(text: str) -> dict[str, Any] | None:
    """Read the arguments of the calls that ``write_html`` generates. A page with several figures is not one."""
    if len(calls := list(_CALL.finditer(text))) != 1:
        return None
    decode = _DECODER.raw_decode
    traces, end = decode(text, calls[0].end())
    if (comma := _COMMA.match(text, end)) is None:
        return None
    layout, end = decode(text, comma.end())
    frames = _FRAMES.search(text, end)
    return {"data": traces, "layout": layout, "frames": decode(text, frames.end())[0] if frames else []}
