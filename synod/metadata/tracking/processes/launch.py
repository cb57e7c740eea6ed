"""A process's rank and the launch that it belongs to, from the environment of torchrun, Slurm or Open MPI."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from pathlib import PurePath
from typing import Final

from replica.ownership.process import current_kernel, process_age_s
from synod.metadata.model.arguments import as_int, storable_text
from synod.metadata.objects.properties import validate_name
from synod.metadata.runs.lifecycle.records import Launch

RANK_DIGITS_MAX: Final = 9

_SLURM_LAUNCH: Final = re.compile(r"slurm \S+ \d+ \S*")
"""The name of a launch that only Slurm describes: the job, its restart count, and the job step if there is one."""


def validate_label(what: str, label: object) -> str:
    """Return a name that the caller gave as text or as an integer, such as a job id. Raises `InvalidValue`."""
    return validate_name(what, str(as_int(label, what)) if hasattr(label, "__index__") else label)


def detect_launch(environment: Mapping[str, str], rank: int | None = None, attempt: str | int | None = None) -> Launch:
    """Describe this process's launch; ``rank`` and ``attempt`` override the environment. Raises `InvalidValue`."""
    explicit, distributed = rank is not None, _number(environment, "WORLD_SIZE") > 1
    rank = _rank(environment) if rank is None else as_int(rank, "a rank")
    if attempt is not None:
        return Launch(rank=rank, name=validate_label("an attempt", attempt), unique=True, explicit=True)
    restarts: dict[str, int] = {}
    if job := environment.get("SLURM_JOB_ID"):
        restarts[storable_text(f"slurm {job}")] = _number(environment, "SLURM_RESTART_COUNT")
    if "TORCHELASTIC_RUN_ID" not in environment:
        parts = [environment.get("SLURM_STEP_ID", "")]
        unique = bool(job and parts[0]) and _number(environment, "SLURM_PROCID") == rank and not _is_mpi(environment)
    else:
        parts, unique = [environment["TORCHELASTIC_RUN_ID"], environment.get("MASTER_PORT", "")], False
        # Each node's agent counts its own restarts and has its own random directory, so nodes disagree on both.
        if _number(environment, "GROUP_WORLD_SIZE") <= 1:
            count = _number(environment, "TORCHELASTIC_RESTART_COUNT")
            parts.append(str(count))
            # AGENT/attempt_COUNT/RANK/error.json
            if agent := PurePath(environment.get("TORCHELASTIC_ERROR_FILE", "")).parent.parent.parent.name:
                restarts[storable_text(f"torchrun {agent}")], unique = count, True
    return Launch(
        rank=rank,
        name=_name(restarts, parts),
        unique=unique,
        restarts=restarts,
        explicit=explicit,
        distributed=distributed,
        group=_group(environment, has_ranks=explicit or distributed),
    )


def same_launch(own: Launch, other: Launch) -> bool:
    """Return True if a rank may belong to another process's launch.

    The job step identifies a launch only if ``srun`` has numbered the rank. ``mpirun`` starts its first node's ranks
    outside any step, and a script may call ``srun`` once for each node.
    """
    if not own.unique and any(other.group.get(name, value) != value for name, value in own.group.items()):
        return False
    spans_steps = not own.unique and all(_SLURM_LAUNCH.fullmatch(launch.name) for launch in (own, other))
    return own.name == other.name or (spans_steps and own.restarts == other.restarts)


def stops_ranks_before_restart(launch: Launch) -> bool:
    """Return True if no rank of a launch without a unique name can outlive it.

    The agents of ``torchrun`` stop their workers before they meet for a restart, and ``mpirun`` ends after its ranks.
    """
    # Only torchrun's names have several words after the restart counts: the rendezvous id and the port.
    return "mpi" in launch.group or " " in launch.name.removeprefix(_name(launch.restarts, [""]))


def is_identified(launch: Launch) -> bool:
    """Return True if a variable or the caller says which launch a process belongs to."""
    return bool(launch.name or launch.group)


def process_age_ms() -> int:
    """Return how long this process has provably run; 0 if the system does not tell."""
    age_s = process_age_s()
    return 0 if math.isinf(age_s) else int(1000 * age_s)


def _name(restarts: Mapping[str, int], parts: Sequence[str]) -> str:
    return storable_text(" ".join([*(f"{launcher} {count}" for launcher, count in restarts.items()), *parts]))


def _group(environment: Mapping[str, str], *, has_ranks: bool) -> dict[str, str]:
    """Return `Launch.group`. One rank may know PyTorch's master as ``localhost``, and another by an IP address."""
    group = {"mpi": environment.get("PMIX_NAMESPACE", "") if _is_mpi(environment) else ""}
    if has_ranks:
        address = environment.get("MASTER_ADDR", "").lower()
        host = address.partition(".")[0]
        group["port"] = environment.get("MASTER_PORT", "")
        if host in {"localhost", "127", "::1"}:  # every machine has that address, and the same ports
            group["machine"] = current_kernel().boot_id
        elif host not in {"0", "::"}:
            group |= {"address": address} if host.isdecimal() or ":" in host else {"host": host}
    return {name: storable_text(value) for name, value in group.items() if value}


def _is_mpi(environment: Mapping[str, str]) -> bool:
    """Return True under ``mpirun``, whose ranks inherit Slurm's task number from their node's daemon."""
    return "OMPI_COMM_WORLD_RANK" in environment and environment.get("OMPI_COMM_WORLD_SIZE") != "1"


def _rank(environment: Mapping[str, str]) -> int:
    if "RANK" in environment and ("WORLD_SIZE" in environment or "TORCHELASTIC_RUN_ID" in environment):
        return _number(environment, "RANK")  # alone, the name may mean anything, such as the rank of an adapter
    if rank := _number(environment, "OMPI_COMM_WORLD_RANK" if _is_mpi(environment) else "SLURM_PROCID"):
        return rank
    # Lightning's launcher sets no global rank. Distinct numbers that begin with 0 serve as well.
    stride = _number(environment, "WORLD_SIZE")
    return stride and _number(environment, "NODE_RANK") * stride + _number(environment, "LOCAL_RANK")


def _number(environment: Mapping[str, str], name: str) -> int:
    text = environment.get(name, "")
    return int(text) if text.isdecimal() and len(text) <= RANK_DIGITS_MAX else 0
