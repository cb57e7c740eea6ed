"""The kernel's boot ID, used to detect a reboot: unsynced writes survive a process crash but not a machine crash."""

from __future__ import annotations

from pathlib import Path

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def boot_id() -> str:
    """Return the ID of the current boot, or an empty string on platforms that have none."""
    try:
        return BOOT_ID.read_text(encoding="ascii").strip()
    except OSError:
        return ""
