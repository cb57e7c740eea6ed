"""Exceptions and argument validation of the analytic model."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from deploy.emulation.topology import Topology


class ModelError(ValueError):
    """A model parameter is invalid. The message starts with the field's name."""


class Saturated(ModelError):
    """The offered load reaches the ``capacity`` (operations per second), so the waiting time is unbounded."""

    def __init__(self, rate: float, capacity: float) -> None:
        super().__init__(f"rate: {rate:,.0f} operations/s exceeds the capacity: saturated at {capacity:,.0f}/s")
        self.rate = rate
        self.capacity = capacity


def check_topology(topology: Topology | None) -> None:
    """Raise `ModelError` if a link has a bandwidth, which the model lacks and which can decide every figure."""
    if topology is not None and topology.limits_bandwidth:
        raise ModelError(
            "topology: the model cannot predict links with a limited bandwidth. Measure them with `synod bench run "
            "--target simulated`, or remove bandwidth_mbit_s if your load stays far below it"
        )


def share(name: str, value: float) -> float:
    """Return ``value``, or raise `ModelError` if it is outside [0, 1]."""
    if not 0.0 <= value <= 1.0:
        raise ModelError(f"{name}: {value:g} is not within [0, 1]")
    return value


def positive(name: str, value: float) -> float:
    """Return ``value``, or raise `ModelError` if it is not positive."""
    if not value > 0:
        raise ModelError(f"{name}: {value:g} is not above 0")
    return value


def not_negative(name: str, value: float) -> float:
    """Return ``value``, or raise `ModelError` if it is negative."""
    if not value >= 0:
        raise ModelError(f"{name}: {value:g} is below 0")
    return value
