"""What a replica holds that it should not, in a sentence: from which revision on, and at which key.

Digests and counts show that two states differ; whoever looks for the mistake wants to know where to begin.
"""

from __future__ import annotations

from collections.abc import Iterable

from replica.kv.operations import KeyValue

__all__ = ["first_difference"]


def first_difference(held: Iterable[KeyValue], expected: Iterable[KeyValue]) -> str:
    """The first difference, by revision and then by key; what differs elsewhere if it is in no key."""
    mine = {item.key: item for item in held}
    theirs = {item.key: item for item in expected}
    differing = []
    for key in mine.keys() | theirs.keys():
        one, other = mine.get(key), theirs.get(key)
        if one != other:
            differing.append((min(item.mod_revision for item in (one, other) if item is not None), key))
    if not differing:
        return "in what it remembers of sessions or leases, not in any key"
    revision, key = min(differing)
    more = f"; {len(differing)} keys differ" if len(differing) > 1 else ""
    return f"from revision {revision} on: key {key!r} is {_format_item(mine.get(key))}, not {_format_item(theirs.get(key))}{more}"


def _format_item(item: KeyValue | None) -> str:
    return "absent" if item is None else f"{item.value!r} (revision {item.mod_revision}, version {item.version})"
