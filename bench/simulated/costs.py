"""What things cost a replica of Synod: the constants of simulated runs.

They belong to a machine and a release. ``synod bench calibrate`` measures them and keeps them in a file, and every
simulated run carries those that it used.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from bench.results import Machine
from replica.textfiles import TextFileError, read_text

__all__ = ["DEFAULT_FILE", "Costs", "override_costs", "load_costs"]

DEFAULT_FILE: Final = Path("data/costs.json")
"""Where ``synod bench calibrate`` leaves them and simulated runs look for them."""


class Costs(msgspec.Struct, frozen=True, kw_only=True):
    """Seconds of one processor.

    The defaults were measured on two cores of a cloud machine that was not idle, the sync on one that was; they are
    used where nothing was measured.
    """

    turn_s: float = 105e-6
    """A turn of the loop, whatever is in it."""
    frame_s: float = 10.5e-6
    """A frame to or from a peer or a client, at either end."""
    message_s: float = 0.0
    """A message of the protocol, at either end."""
    apply_s: float = 0.7e-6
    """An operation, at every replica that applies it."""
    serve_s: float = 1.7e-6
    """An operation, at the replica that its client asks, in addition."""
    byte_s: float = 4e-9
    """A byte of a frame, at either end."""
    client_frame_s: float = 40e-6
    client_operation_s: float = 2.5e-6
    """At the client."""
    sync_s: float = 120e-6
    """A commit of the log to the disk."""
    commit_s: float = 0.0
    """Its processor time, which is part of it."""
    misfit: float = 0.0
    """The root mean square of how far the fit is off, as a share of the processor time."""
    measured: str = ""
    """When; empty for the defaults."""
    machine: Machine = Machine()
    version: str = ""


def load_costs(path: Path = DEFAULT_FILE) -> Costs:
    """The costs in a file, or the defaults where there is none. Raises `ValueError` for one that cannot be read."""
    try:
        return msgspec.json.decode(read_text(path), type=Costs)
    except FileNotFoundError:
        return Costs()
    except (OSError, msgspec.DecodeError, TextFileError) as error:
        raise ValueError(f"{path}: no costs can be read from it: {error}") from None


def override_costs(costs: Costs, changes: Mapping[str, float]) -> Costs:
    """The costs with some of them, by name, replaced. Raises `ValueError` that names one that there is not."""
    known = [name for name in costs.__struct_fields__ if name.endswith("_s")]
    for name, seconds in changes.items():
        if name not in known:
            raise ValueError(f"cluster.simulated: there is no {name!r} (there are: {', '.join(known)}, one_by_one)")
        if not 0 <= seconds < 1:
            raise ValueError(f"cluster.simulated.{name}: {seconds} is not from 0 to 1 second")
    return msgspec.structs.replace(costs, **changes) if changes else costs
