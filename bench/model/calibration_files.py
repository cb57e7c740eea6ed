"""Calibrations as files: constants of a machine, those of several passes put together, and what speaks against them."""

from __future__ import annotations

import re
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.results import this_machine
from replica.textfiles import TextFileError, read_text

from .calibration import FORMAT, Calibration
from .errors import ModelError

DEFAULT_FILE: Final = Path("data") / "calibration.json"
"""Where the commands keep and look for a calibration, below the working directory."""

CALIBRATION: Final = "calibration.json"
"""The calibration that goes with results, in their folder."""

BUSY_SHARE: Final = 0.1
"""When other programs keep more than this share of the cores busy, constants are not to be trusted."""

SPREAD_MAX: Final = 0.5
"""A constant that matters and moves by more than this between passes is not to be trusted either."""


def load(path: Path) -> Calibration:
    """A stored calibration. Raises `ModelError`."""
    try:
        result = msgspec.json.decode(read_text(path), type=Calibration)
    except FileNotFoundError:
        raise ModelError(
            f"calibration: there is no {path}; make one with: synod model calibrate --out {path}"
        ) from None
    except (OSError, msgspec.DecodeError, TextFileError) as error:
        raise ModelError(f"calibration: {path} cannot be read: {error}") from None
    if result.format != FORMAT:
        raise ModelError(
            f"calibration: {path} has format {result.format}, this program reads {FORMAT}: calibrate again"
        )
    return result


def store(path: Path, calibration: Calibration) -> None:
    """Write a calibration where `load` finds it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    text = msgspec.json.format(msgspec.json.encode(calibration), indent=2).decode()
    # A list of numbers is one line.
    text = re.sub(
        r"\[[\s\d.,e+-]+\]", lambda result: f"[{', '.join(result.group()[1:-1].split()).replace(',,', ',')}]", text
    )
    path.write_text(f"{text}\n", encoding="utf-8")


def describe_machine() -> str:
    """The machine as a calibration names it."""
    machine = this_machine()
    cpu = machine.processor or machine.architecture
    return f"{cpu}, {machine.cores} cores, {machine.system} {machine.release}"


def combine(passes: Sequence[Calibration]) -> Calibration:
    """Of every constant the median over the passes, and its spread. Raises `ModelError`."""
    if not passes:
        raise ModelError("calibration: there is no pass to make one of")
    spread: dict[str, float] = {}

    def middle(name: str, values: Sequence[float]) -> float:
        result = statistics.median(values)
        spread[name] = round((max(values) - min(values)) / result, 3) if result else 0.0
        return result

    def merged(name: str, parts: Sequence[Any]) -> Any:
        first = parts[0]
        if isinstance(first, msgspec.Struct):
            fields = {
                field: merged(f"{name} {field}", [getattr(part, field) for part in parts]) for field in _of(first)
            }
            return msgspec.structs.replace(first, **fields)
        if isinstance(first, tuple):
            return tuple(merged(f"{name} {index + 1}", values) for index, values in enumerate(zip(*parts, strict=True)))
        return middle(name, parts)

    result: dict[str, Any] = {}
    for field in _of(passes[0]):
        values = [getattr(each, field) for each in passes]
        if field in {"rounds", "steps", "synced_rounds"}:
            names = [name for name in values[0] if all(name in value for value in values)]
            result[field] = {name: merged(f"{field} {name}", [value[name] for value in values]) for name in names}
        elif field == "others_cores":
            result[field] = statistics.fmean(values)
        elif field == "passes":
            result[field] = sum(values)
        elif isinstance(values[0], float):
            result[field] = middle(field, values)
    return msgspec.structs.replace(passes[-1], **result, spread=spread)


def _of(struct: msgspec.Struct) -> tuple[str, ...]:
    return struct.__struct_fields__


DOMINANT_CONSTANTS: Final = (
    "synced_frame_us",
    "synced_operation_us",
    "synced_rounds 3 answered_us 1",
    "sync_us",
    "hop_us",
)
"""Constants that decide most of a prediction: if they do not hold still, it will not."""


def reliability_warnings(calibration: Calibration) -> list[str]:
    """Why the constants of a calibration are not to be trusted; a sentence each, none if they are."""
    result = []
    if calibration.others_cores > BUSY_SHARE * calibration.cores:
        result.append(
            f"other programs kept {calibration.others_cores:.1f} of {calibration.cores} cores busy during the "
            f"calibration, so that its constants are too large: repeat it on a quiet machine"
        )
    result.extend(
        f"{name} moved by {calibration.spread[name]:.0%} between the passes of the calibration"
        for name in DOMINANT_CONSTANTS
        if calibration.spread.get(name, 0.0) > SPREAD_MAX
    )
    return result
