"""Hung and slow disks for any program, injected in the kernel by `deploy.sync_interceptor`.

A `Cluster` that was created with ``disk_faults=True`` offers them as ``hang_disk``, ``slow_disk`` and ``heal_disk``.
To use them elsewhere, start the command that `intercepted` returns, and call `set_sync_delay`.
"""

from __future__ import annotations

import functools
import math
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from replica.system.children import python_command

HUNG: Final = math.inf
"""The delay of a disk whose syncs do not return."""

INTERCEPTOR: Final = str(Path(__file__).parents[1] / "sync_interceptor.py")

_PROBE: Final = "import os, tempfile; os.fsync(tempfile.TemporaryFile())"


def intercepted(command: Sequence[str], control: Path) -> list[str]:
    """Return a command line that runs ``command`` with the sync delay of the file ``control``, which may not exist."""
    return python_command("-I", "-S", INTERCEPTOR, str(control), *command)


def set_sync_delay(control: Path, delay_s: float) -> None:
    """Delay every sync by ``delay_s``, including those in progress. 0 ends the fault."""
    control.parent.mkdir(parents=True, exist_ok=True)
    staged = control.with_suffix(".tmp")
    staged.write_text(str(delay_s), encoding="ascii")
    staged.replace(control)


@functools.cache
def unsupported_reason() -> str:
    """Return why this machine cannot inject disk faults, or an empty string if it can."""
    command = intercepted(python_command("-I", "-S", "-c", _PROBE), Path(os.devnull))
    probe = subprocess.run(command, capture_output=True, text=True, check=False)
    if probe.returncode == 0:
        return ""
    cause = probe.stderr.strip().rpartition("\n")[2]
    return f"disk faults need seccomp user notification, as in Linux 5.5 or later on x86-64 or ARM64 ({cause})"
