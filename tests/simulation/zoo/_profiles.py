"""Fault profiles that provoke the rare planted bugs."""

from msgspec.structs import replace

from replica.simulation import PROFILES, FaultProfile


def only(*names: str, times: int, **faults: bool) -> FaultProfile:
    """Return a profile that repeats the named scenarios or faults, and injects others only as ``faults`` allows."""
    return replace(PROFILES["none"], emphasis=names * times, **faults)
