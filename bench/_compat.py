"""Module paths of earlier releases; see `replica.aliases`."""

import pkgutil
from pathlib import Path

MOVED = {
    "bench.suites.declared": "bench.suites.config",
    "bench.workloads.declared": "bench.workloads.config",
}
MOVED |= {
    f"bench.{module.name}": f"bench.{package}.{module.name}"
    for package in ("runs", "micro", "load")
    for module in pkgutil.iter_modules([str(Path(__file__).with_name(package))])
}
