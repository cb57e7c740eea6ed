"""The committed data of the published tables: one JSON file for each measurement, with every one of its runs.

A file has the measurement's ``record``, and the ``output`` of its command. That of a suite also has the ``manifest``,
and a list of ``points``. A point has a line for each of its ``runs``, with the fields of `RunResult`. The fields that
are the same in all of them stand once, in ``common``, and those that have their default are left out.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import fields, replace

from bench.figures.conditions import FiguresError
from bench.figures.plan import Detail
from bench.figures.saved import Record, Saved
from bench.results import Manifest, ResultSet, RunResult, Series, points_of

DATA: Final = "docs/reference/figures"
FORMAT: Final = 1
DIGITS: Final = 6
"""The significant digits of a stored number. Tables show three."""

_DIRECTORIES: Final = re.compile(r"(?<![\w/:.])/(?:[^\s/]+/)+")
"""The part of an absolute path that means something only on the machine that measured."""


def encode(saved: Saved, details: Collection[Detail]) -> bytes:
    """Return the data file of a measurement. Of its runs' bulky parts, only the ``details`` are kept."""
    parts = {"format": str(FORMAT), "record": _json(saved.record), "output": _json(saved.output)}
    if saved.results:
        parts["manifest"] = _json(replace(saved.results.manifest, command=[], planned=[], modules={}))
        points = points_of(_reduce(run, details) for run in saved.results.runs)
        parts["points"] = "[\n" + ",\n".join(map(_encode_point, points.values())) + "\n]"
    return ("{\n" + ",\n".join(f'"{name}": {text}' for name, text in parts.items()) + "\n}\n").encode()


def decode(content: bytes) -> Saved:
    """Return the measurement that a data file holds."""
    parts = json.loads(content)
    if parts["format"] != FORMAT:
        raise ValueError(f"it has format {parts['format']}, and this release reads {FORMAT}")
    results = None
    if "manifest" in parts:
        runs = [msgspec.convert(point["common"] | run, RunResult) for point in parts["points"] for run in point["runs"]]
        manifest = msgspec.convert(parts["manifest"], Manifest)
        results = ResultSet(path=Path(), manifest=manifest, runs=runs, missing=[], problems=[])
    return Saved(msgspec.convert(parts["record"], Record), parts["output"], results)


def read_data(root: Path) -> dict[str, Saved]:
    """Return the measurements that a checkout has published, by name."""
    published = {}
    for path in sorted((root / DATA).glob("*.json")):
        try:
            published[path.stem] = decode(path.read_bytes())
        except (LookupError, TypeError, ValueError, msgspec.ValidationError) as error:
            raise FiguresError(f"{path} cannot be read ({error!r}); restore it from git") from None
    return published


def _reduce(run: RunResult, details: Collection[Detail]) -> RunResult:
    """Drop what no table reads. Whatever a verdict or a caveat rests on stays, such as the blocks."""
    return replace(
        run,
        series=run.series if "series" in details else Series(),
        latencies=run.latencies if "histograms" in details else [replace(each, hdr="") for each in run.latencies],
        stages=[replace(each, hdr="") for each in run.stages if each.name == "total"],  # they show who led
        verdict=replace(run.verdict, history=""),
    )


def _encode_point(runs: Sequence[RunResult]) -> str:
    records = [_plain(run) for run in runs]
    common = {name: value for name, value in records[0].items() if all(each.get(name) == value for each in records)}
    lines = ",\n".join(f"  {_json({name: each[name] for name in each if name not in common})}" for each in records)
    return f'{{"common": {_json(common)}, "runs": [\n{lines}\n]}}'


def _json(value: Any) -> str:
    return json.dumps(_plain(value), separators=(",", ":"), ensure_ascii=False)


def _plain(value: Any) -> Any:
    """Convert to the types of JSON, with fewer digits and without defaults. A format's default changes, so it stays."""
    if isinstance(value, msgspec.Struct):
        kept = (each for each in fields(value) if each.name == "format" or getattr(value, each.name) != each.default)
        value = {each.name: getattr(value, each.name) for each in kept}
    if isinstance(value, dict):
        return {name: each if name == "hdr" else _plain(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(each) for each in value]
    if isinstance(value, str):
        return _DIRECTORIES.sub("", value)
    return float(f"{value:.{DIGITS}g}") if isinstance(value, float) else value
