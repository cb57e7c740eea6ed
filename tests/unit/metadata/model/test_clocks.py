"""What the readings of two clocks prove."""

import ctypes
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from synod.metadata.model.clocks import ClockReading, is_later, read_clock


@pytest.mark.parametrize(
    ("later", "earlier", "is_proved"),
    [
        (ClockReading("a", 1, uptime_us=2), ClockReading("a", 9, uptime_us=1), True),
        (ClockReading("a", 9), ClockReading("a", 1, uptime_us=1), True),
        (ClockReading("a", 9, error_ms=3), ClockReading("b", 1, error_ms=4), True),
        (ClockReading("a", 9, error_ms=4), ClockReading("b", 1, error_ms=4), False),
        (ClockReading("a", 10**12, uptime_us=2), ClockReading("b", 1, uptime_us=1, error_ms=0), False),
        (ClockReading("a", 9, error_ms=0), None, False),
    ],
)
def test_only_one_clock_or_two_with_bounded_errors_prove_an_order(later, earlier, is_proved):
    assert (is_later(later, earlier), is_later(earlier, later)) == (is_proved, False)


def test_the_error_grows_with_the_distance_from_a_reading():
    assert ClockReading("a", 0, 1, 1).at(10_000) == ClockReading("a", 10_000, 10_000_001, 6)


@pytest.mark.skipif(sys.platform != "linux", reason="it stands in for a call of Linux")
@pytest.mark.parametrize(
    ("status", "error_us", "error_ms"), [(0, 2500, 3), (5, 16_000_000, None), (-1, 2500, None), (0, 0, None)]
)
def test_a_reading_has_the_error_that_the_kernel_reports(monkeypatch, status, error_us, error_ms):
    def adjtimex(timex):
        assert not any(timex)  # a mode would set the clock
        timex[3] = error_us
        return status

    monkeypatch.delenv("INVOCATION_ID", raising=False)
    monkeypatch.setattr(ctypes, "CDLL", lambda _: SimpleNamespace(adjtimex=adjtimex))
    assert read_clock().error_ms == error_ms


def test_a_service_with_a_filter_of_system_calls_does_not_ask_the_kernel(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("INVOCATION_ID", "1")
        patch.setattr(Path, "read_bytes", lambda _: b"Seccomp:\t2\n")
        patch.setattr(ctypes, "CDLL", lambda _: 1 / 0)
        assert read_clock().error_ms is None
