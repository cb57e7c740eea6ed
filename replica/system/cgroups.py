"""The memory limit of this process's control group (cgroup), as a container runtime or systemd sets it on Linux.

The kernel enforces the limit by killing processes, and Kubernetes and systemd may then kill the whole group. So a
process that wants to fail gracefully has to stay below the limit by itself.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

OWN_PROCESS: Final = Path("/proc/self")

UNLIMITED_BYTES: Final = 1 << 60
"""Version 1 of cgroups has no word for "unlimited", and shows a number above this."""

_LIMIT_FILES: Final = ("memory.max", "memory.limit_in_bytes")

_UNRECLAIMABLE: Final = frozenset({"anon", "total_rss", "total_shmem"})
"""The fields of ``memory.stat``, in either version, for memory that the kernel cannot drop like cached files."""

_MOUNT: Final = re.compile(r"^\S+ \S+ \S+ (\S+) (\S+) .*? - (cgroup2?) \S+ (\S+)$", re.MULTILINE)


class MemoryLimit(NamedTuple):
    """A limit, and the directory of the group whose processes share it."""

    bytes_max: int
    group: Path

    def free_bytes(self) -> int:
        """Return how much more the group's processes can allocate; the whole limit if their usage is unknown."""
        try:
            fields = dict(line.split() for line in (self.group / "memory.stat").read_text("ascii").splitlines())
            used = sum(int(fields[name]) for name in _UNRECLAIMABLE & fields.keys())
            if "anon" in fields:
                used += int(fields.get("shmem", 0))
        except (OSError, ValueError):
            return self.bytes_max
        return self.bytes_max - used


def memory_limit(process: Path | None = None) -> MemoryLimit | None:
    """Return the lowest limit of the process's group and its visible ancestors; None if there is none."""
    limits = []
    with suppress(OSError, ValueError):
        for group in _memory_groups(process or OWN_PROCESS):
            for name in _LIMIT_FILES:
                with suppress(OSError, ValueError):  # the other version's file, or "max"
                    limits.append(MemoryLimit(int((group / name).read_text("ascii")), group))
    return min((limit for limit in limits if limit.bytes_max < UNLIMITED_BYTES), default=None)


def _memory_groups(process: Path) -> Iterator[Path]:
    """Yield the directories of the process's group and its ancestors, in each hierarchy that may limit memory."""
    paths = {}
    for line in (process / "cgroup").read_text("utf-8").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            paths["cgroup2"] = PurePosixPath(path)
        elif "memory" in controllers.split(","):
            paths["cgroup"] = PurePosixPath(path)
    for root, mount_point, kind, options in _MOUNT.findall((process / "mountinfo").read_text("utf-8", "replace")):
        if kind not in paths or (kind == "cgroup" and "memory" not in options.split(",")):
            continue
        # A container sees its own group at the mount point, while its path may still be the one on the host.
        root_path = re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), root)
        if paths[kind].is_relative_to(root_path):
            below = paths[kind].relative_to(root_path)
            yield from (Path(mount_point, each) for each in (below, *below.parents))
