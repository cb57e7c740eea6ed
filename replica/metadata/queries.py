"""Asking: everything that reads many objects, together."""

from __future__ import annotations

from replica.metadata.objects.history import ChangeReader, Changes
from replica.metadata.objects.reader import decode_edge
from replica.metadata.query.lineage import LineageWalker

__all__ = ["Changes", "Queries", "decode_edge"]


class Queries(LineageWalker, ChangeReader):
    """The reading of many objects."""
