"""Keeps the benchmarks' own container image current."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from bench.suites.config import Suite
from deploy.containers.image import INSTALLED, build_image, find_checkout, is_current
from deploy.drivers import DriverError
from deploy.drivers.docker import require_engine

BENCH_IMAGE: Final = "synod:bench"
"""The only image that a benchmark builds. Replacing any other could upgrade a user's cluster at its next start."""


class NoDocker(DriverError):
    """Docker or Compose is missing, or the engine cannot be used."""


def prepare_image(suite: Suite, say: Callable[[str], None]) -> None:
    """Build `BENCH_IMAGE` if the suite uses it, unless it has the code that is running. Raises `DriverError`."""
    shapes = [experiment.cluster for experiment in suite.experiments]
    if not any(shape.image == BENCH_IMAGE and shape.runtime in {"docker", "hosts"} for shape in shapes):
        return
    try:
        require_engine()
    except DriverError as error:
        raise NoDocker(str(error)) from None
    checkout = find_checkout(INSTALLED)
    if checkout != INSTALLED:  # an installed copy is built from itself, even if its environment is within a checkout
        checkout = None
    if not is_current(BENCH_IMAGE, checkout):
        say(f"building the image {BENCH_IMAGE}, which is missing or has other code; the first build takes minutes")
        for line in build_image(BENCH_IMAGE, "", checkout):
            say(line)
