"""Synod's store: a durable, replicated key-value store whose consensus protocol is a plug-in.

Importing this package loads none of its subpackages. Applications use `synod`, which re-exports the client; protocol
authors use `replica.consensus` and `replica.simulation`. Nothing here imports `synod`, `deploy` or `bench`, which are
built on it.
"""

import sys

from replica.user_directories import UserDirectoryFinder

__version__ = "0.12.0.dev0"

if sys.flags.optimize:
    from replica import unoptimized

    sys.meta_path.insert(0, unoptimized.UnoptimizedFinder("synod", "replica", "bench", "deploy"))
sys.meta_path.append(UserDirectoryFinder())
