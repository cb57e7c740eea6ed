"""Deletes a prefix atomically if that is possible, and otherwise in pieces if the user agrees."""

from __future__ import annotations

from typing import Final

import click

from replica.client import Deleted, InvalidArgument, Store, SynodError
from replica.client.ranges import successor
from replica.kv.operations import DELETE_IN_PIECES, prefix_end
from replica.text.plurals import counted

PIECE_KEYS: Final = 5000
"""Even the longest keys fit one deletion, and other writes wait only briefly for it."""


def delete_prefix(store: Store, prefix: bytes, *, in_pieces: bool, may_ask: bool) -> Deleted:
    """Return the number of deleted keys, and the last revision. Raises `SynodError`."""
    try:
        return store.delete_range(prefix)
    except InvalidArgument as error:
        if not error.reason.endswith(DELETE_IN_PIECES):
            raise
        question = "There are too many keys to remove atomically. Remove them in pieces?"
        if not (in_pieces or (may_ask and click.confirm(question, err=True))):
            error.advice = "pass --in-pieces to remove the keys in several deletions, which is not atomic"
            raise
    return _delete_pieces(store, prefix, prefix_end(prefix))


def _delete_pieces(store: Store, first: bytes, last: bytes) -> Deleted:
    count = 0
    try:
        while True:
            items = list(
                store.range(first=first, last=last, limit=PIECE_KEYS, keys_only=True, consistency="linearizable")
            )
            end = successor(items[-1].key) if len(items) == PIECE_KEYS else last
            deleted = store.delete_range(first=first, last=end)
            first, count = end, count + deleted.count
            if end == last:
                return Deleted(deleted.revision, count)
    except (SynodError, KeyboardInterrupt):
        if count:
            click.echo(f"{counted(count, 'key')} removed so far; the same command removes the others", err=True)
        raise
