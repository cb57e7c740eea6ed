"""The length of randomized tests. `make test` sets SHORT_SWEEPS=1; `make test-all` and the nightly jobs do not."""

import math
import os


def sweep(count):
    """Return how many of ``count`` seeds or examples to run: all, or the first third."""
    return math.ceil(count / 3) if os.environ.get("SHORT_SWEEPS") == "1" else count
