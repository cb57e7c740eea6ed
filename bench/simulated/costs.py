"""The CPU and disk cost constants of simulated benchmark runs.

They are specific to a machine and a release. ``synod bench calibrate`` measures and stores them, and every simulated
run records the values that it used.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from bench.results import Machine
from replica.files.textfiles import TextFileError, read_text

DEFAULT_FILE: Final = Path("data/costs.json")
"""Written by ``synod bench calibrate`` and read by simulated runs."""


class Costs(msgspec.Struct, frozen=True, kw_only=True):
    """Cost constants, in seconds of one CPU.

    The defaults apply without a calibration. They were measured on a two-core cloud machine with background load,
    except the fsync, which was measured on an idle one.
    """

    turn_s: float = 105e-6
    """Fixed cost of one main loop iteration."""
    frame_s: float = 10.5e-6
    """A frame to or from a peer or a client, at either end."""
    message_s: float = 0.0
    """A message of the protocol, at either end."""
    apply_s: float = 0.7e-6
    """An operation, at every replica that applies it."""
    serve_s: float = 1.7e-6
    """Additional cost of an operation at the replica that serves the client."""
    byte_s: float = 4e-9
    """A byte of a frame, at either end."""
    client_frame_s: float = 40e-6
    client_operation_s: float = 2.5e-6
    """Client cost per operation; ``client_frame_s`` is the cost per frame."""
    sync_s: float = 120e-6
    """Duration of a synced log commit."""
    commit_s: float = 0.0
    """The CPU time that is included in ``sync_s``."""
    misfit: float = 0.0
    """Root mean square error of the fit, relative to the CPU time."""
    measured: str = ""
    """Time of the calibration; empty for the defaults."""
    machine: Machine = Machine()
    version: str = ""


def load_costs(path: Path = DEFAULT_FILE) -> Costs:
    """Read the costs from ``path``, or return the defaults if it is missing. Raises `ValueError` if invalid."""
    try:
        return msgspec.json.decode(read_text(path), type=Costs)
    except FileNotFoundError:
        return Costs()
    except (OSError, msgspec.DecodeError, TextFileError) as error:
        raise ValueError(f"{path}: cannot read the costs: {error}") from None


def override_costs(costs: Costs, changes: Mapping[str, float]) -> Costs:
    """Return ``costs`` with ``changes`` applied. Raises `ValueError` for an unknown name or a bad value."""
    known = [name for name in costs.__struct_fields__ if name.endswith("_s")]
    for name, seconds in changes.items():
        if name not in known:
            raise ValueError(f"cluster.simulated: there is no {name!r} (available: {', '.join(known)}, one_by_one)")
        if not 0 <= seconds < 1:
            raise ValueError(f"cluster.simulated.{name}: {seconds} is not from 0 to 1 second")
    return msgspec.structs.replace(costs, **changes) if changes else costs
