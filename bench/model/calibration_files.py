"""Loads, stores, combines and sanity-checks calibration files of the analytic model."""

from __future__ import annotations

import re
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.results import this_machine
from replica.files.textfiles import TextFileError, read_text

from .calibration import FORMAT, Calibration
from .errors import ModelError

DEFAULT_FILE: Final = Path("data") / "calibration.json"
"""The default calibration file, relative to the working directory."""

CALIBRATION: Final = "calibration.json"
"""File name of the calibration inside a results directory."""

BUSY_SHARE: Final = 0.1
"""A calibration is unreliable if background load exceeds this fraction of the cores."""

SPREAD_MAX: Final = 0.5
"""A calibration is unreliable if a dominant constant's relative spread exceeds this."""


def load(path: Path) -> Calibration:
    """Read a calibration file. Raises `ModelError`."""
    try:
        result = msgspec.json.decode(read_text(path), type=Calibration)
    except FileNotFoundError:
        raise ModelError(
            f"calibration: there is no {path}; create one with: synod model calibrate --out {path}"
        ) from None
    except (OSError, msgspec.DecodeError, TextFileError) as error:
        raise ModelError(f"calibration: {path} cannot be read: {error}") from None
    if result.format != FORMAT:
        raise ModelError(
            f"calibration: {path} has format {result.format}, this program reads {FORMAT}: calibrate again"
        )
    return result


def store(path: Path, calibration: Calibration) -> None:
    """Write a calibration file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    text = msgspec.json.format(msgspec.json.encode(calibration), indent=2).decode()
    # Keep each list of numbers on one line.
    text = re.sub(
        r"\[[\s\d.,e+-]+\]", lambda result: f"[{', '.join(result.group()[1:-1].split()).replace(',,', ',')}]", text
    )
    path.write_text(f"{text}\n", encoding="utf-8")


def describe_machine() -> str:
    """Return the machine description that a calibration stores."""
    machine = this_machine()
    cpu = machine.processor or machine.architecture
    return f"{cpu}, {machine.cores} cores, {machine.system} {machine.release}"


def combine(passes: Sequence[Calibration]) -> Calibration:
    """Return the median and the spread of every constant over the passes. Raises `ModelError`."""
    if not passes:
        raise ModelError("calibration: there are no passes to combine")
    spread: dict[str, float] = {}

    def median(name: str, values: Sequence[float]) -> float:
        result = statistics.median(values)
        spread[name] = round((max(values) - min(values)) / result, 3) if result else 0.0
        return result

    def merged(name: str, parts: Sequence[Any]) -> Any:
        first = parts[0]
        if isinstance(first, msgspec.Struct):
            fields = {
                field: merged(f"{name} {field}", [getattr(part, field) for part in parts])
                for field in first.__struct_fields__
            }
            return msgspec.structs.replace(first, **fields)
        if isinstance(first, tuple):
            return tuple(merged(f"{name} {index + 1}", values) for index, values in enumerate(zip(*parts, strict=True)))
        return median(name, parts)

    result: dict[str, Any] = {}
    for field in Calibration.__struct_fields__:
        values = [getattr(each, field) for each in passes]
        if field in {"rounds", "steps", "synced_rounds"}:
            names = [name for name in values[0] if all(name in value for value in values)]
            result[field] = {name: merged(f"{field} {name}", [value[name] for value in values]) for name in names}
        elif field == "others_cores":
            result[field] = statistics.fmean(values)
        elif field == "passes":
            result[field] = sum(values)
        elif isinstance(values[0], float):
            result[field] = median(field, values)
    return msgspec.structs.replace(passes[-1], **result, spread=spread)


DOMINANT_CONSTANTS: Final = {
    "synced_frame_us": "the time that one replica takes for a synced batch",
    "synced_operation_us": "the time that each operation adds to a synced batch",
    "synced_rounds 3 answered_us 1": "the time of a synced replication round among three replicas",
    "sync_us": "the time to sync one record to disk",
    "hop_us": "the one-way latency of a message on loopback",
}
"""The constants that dominate a prediction, and what each measures."""


def reliability_warnings(calibration: Calibration) -> list[str]:
    """Return a sentence for each reason to distrust the calibration."""
    result = []
    if calibration.others_cores > BUSY_SHARE * calibration.cores:
        result.append(
            f"other programs kept {calibration.others_cores:.1f} of {calibration.cores} cores busy during the "
            f"calibration, which inflates its constants: repeat it on an idle machine"
        )
    result.extend(
        f"{name} varied by {calibration.spread[name]:.0%} between the passes of the calibration; it is {meaning}"
        for name, meaning in DOMINANT_CONSTANTS.items()
        if calibration.spread.get(name, 0.0) > SPREAD_MAX
    )
    return result
