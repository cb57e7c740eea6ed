"""The type of the file system that holds a path."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

LOCAL_TYPES: Final = frozenset(
    {"apfs", "bcachefs", "btrfs", "ecryptfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "fuseblk", "hfs", "jfs"}
    | {"fuse.fuse-overlayfs", "ntfs3", "overlay", "ramfs", "reiserfs", "rootfs", "tmpfs", "vfat", "xfs", "zfs"}
)
"""File systems that only one kernel mounts at a time. Any other may be shared."""

_LINUX_MOUNT: Final = re.compile(r"^\d+ \d+ (\d+:\d+) [^ ]+ ([^ ]+) .*? - ([^ ]+) ", re.MULTILINE)
_MACOS_MOUNT: Final = re.compile(r"^.*? on (/.*) \((\w+)[^()\n]*\)$", re.MULTILINE)
_ESCAPE: Final = re.compile(r"\\([0-7]{3})")


class Mount(NamedTuple):
    """An entry of the mount table."""

    point: str
    type: str
    device: str = ""


def is_local(path: Path) -> bool:
    """Return True if an existing path is on a known local file system."""
    return file_system_type(path) in LOCAL_TYPES


def file_system_type(path: Path) -> str:
    """Return the type of an existing path's file system, such as ``nfs4``, or ``unknown``."""
    try:
        device = path.stat().st_dev
        if sys.platform == "darwin":
            mounts = _macos_mounts(device)
        else:
            mounts = parse_linux_mounts(os.fsdecode(Path("/proc/self/mountinfo").read_bytes()))
        return type_at(mounts, path.resolve(), f"{os.major(device)}:{os.minor(device)}")
    except (OSError, AttributeError, subprocess.SubprocessError):
        return "unknown"


def type_at(mounts: list[Mount], path: Path, device: str) -> str:
    """Look a file up by its device, or else by its path: a Btrfs subvolume has a device but no entry."""
    matches = [mount for mount in mounts if mount.device == device]
    matches = matches or [mount for mount in mounts if path.is_relative_to(mount.point)]
    return max(reversed(matches), key=lambda mount: len(mount.point)).type if matches else "unknown"


def parse_linux_mounts(table: str) -> list[Mount]:
    """Parse ``/proc/self/mountinfo``."""
    return [
        Mount(_ESCAPE.sub(lambda octal: chr(int(octal[1], 8)), point), kind, device)
        for device, point, kind in _LINUX_MOUNT.findall(table)
    ]


def parse_macos_mounts(table: str) -> list[Mount]:
    """Parse the output of macOS's ``mount``."""
    return [Mount(*fields) for fields in _MACOS_MOUNT.findall(table)]


@cache
def _macos_mounts(_device: int) -> list[Mount]:
    """Read the mount table, once for each device."""
    return parse_macos_mounts(os.fsdecode(subprocess.check_output(["/sbin/mount"], timeout=30)))
