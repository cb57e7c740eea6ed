"""Describe the first difference between a replica's key-value state and the expected state, for failure messages.

A digest shows only that two states differ. Debugging needs the first revision and key at which they do.
"""

from __future__ import annotations

from collections.abc import Iterable

from replica.kv.operations import KeyValue


def first_difference(held: Iterable[KeyValue], expected: Iterable[KeyValue]) -> str:
    """Describe the first difference, by revision and then by key."""
    mine = {item.key: item for item in held}
    theirs = {item.key: item for item in expected}
    differing = []
    for key in mine.keys() | theirs.keys():
        one, other = mine.get(key), theirs.get(key)
        if one != other:
            differing.append((min(item.mod_revision for item in (one, other) if item is not None), key))
    if not differing:
        return "in its sessions or leases, not in any key"
    revision, key = min(differing)
    more = f"; {len(differing)} keys differ" if len(differing) > 1 else ""
    actual, wanted = _format_item(mine.get(key)), _format_item(theirs.get(key))
    return f"from revision {revision} on: key {key!r} is {actual}, not {wanted}{more}"


def _format_item(item: KeyValue | None) -> str:
    return "absent" if item is None else f"{item.value!r} (revision {item.mod_revision}, version {item.version})"
