"""The derived index: a disposable SQLite copy of the values by which searches filter and sort.

A *partition* is a set of keys, such as the runs of an experiment, and a *projection* a value of each key, such as one
metric. Both are read from the store when a search first needs them. One watch of the store then records which keys
have changed (`feed`), and a search reloads only those that it uses (`view`).
``docs/internals/derived-index.md`` has the rules.
"""

from replica.metadata.index import topics
from replica.metadata.index.definitions import Aspect, Cell, Entry, Partition, Projection
from replica.metadata.index.engine import DerivedIndex
from replica.metadata.index.view import View

__all__ = ["Aspect", "Cell", "DerivedIndex", "Entry", "Partition", "Projection", "View", "topics"]
