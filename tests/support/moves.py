"""Interrupts the move of a run."""

import itertools
from unittest import mock

import synod
from synod.metadata.runs.lifecycle import moves


def interrupted_move(after):
    """Return a context in which the store is unavailable to a move after some transactions. The run takes the first."""
    numbers, require_intent = itertools.count(1), moves._Move._require_intent

    async def require_or_fail(move, txn):
        if next(numbers) >= after:
            raise synod.Unavailable("no replica answers")
        await require_intent(move, txn)

    return mock.patch.object(moves._Move, "_require_intent", require_or_fail)
