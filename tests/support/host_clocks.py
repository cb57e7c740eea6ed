"""Makes this process look like one on another host, with that host's spool and clocks."""

import time

from replica.ownership.process import Kernel
from synod.metadata.model import clocks

HOUR_MS = 3_600_000


class HostClocks:
    def __init__(self, patch, directory):
        self._patch, self._directory, self._time_ns = patch, directory, time.time_ns

    def switch(self, host, *, ahead_ms=0, is_synchronized=False, spool=None):
        """Continue on a host, and return its spool. A synchronized clock is exact."""
        directory = self._directory / f"spool-{spool or host}"
        self._patch.setenv("SYNOD_SPOOL", str(directory))
        self._patch.setattr(time, "time_ns", lambda: self._time_ns() + ahead_ms * 10**6)
        self._patch.setattr(clocks, "current_kernel", lambda: Kernel(boot_id=host))
        self._patch.setattr(clocks, "_read_error_ms", lambda: 0 if is_synchronized else None)
        began = self._time_ns() // 10**6
        while self._time_ns() // 10**6 <= began + 1:  # so that no two hosts act in one millisecond
            pass
        return directory
