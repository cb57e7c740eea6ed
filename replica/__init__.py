"""Synod's store: a durable, replicated key-value store whose consensus protocol is a plug-in.

Importing this package loads none of its subpackages. Applications use `synod`, which re-exports the client and the
metadata store; protocol authors use `replica.consensus` and `replica.simulation`. Nothing here imports `bench` or
`deploy`, which are built on it.
"""

import sys

from replica.aliases import AliasFinder

__version__ = "0.9.0.dev0"

if sys.flags.optimize:
    from replica import unoptimized

    sys.meta_path.insert(0, unoptimized.UnoptimizedFinder("replica", "bench", "deploy"))
sys.meta_path.insert(0, AliasFinder())
