"""A move that cannot be finished does not keep runs from being deleted."""

import pytest

from synod import PartlyMoved
from synod.metadata import UnitTooLarge
from synod.metadata.runs.lifecycle.moves import read_intents
from tests.support.moves import interrupted_move
from tests.support.space import train


async def fill_record(md, run):
    """Leave no space in a run's record for the artifact URI that a move adds."""
    number, size = 0, 1 << 15
    while size:
        try:
            await md.update(run, custom={f"k{number}": "x" * size})
            number += 1
        except UnitTooLarge:
            size //= 2


async def test_a_deletion_skips_a_move_that_is_stuck_and_finishes_the_others(md, root, caplog):
    parent, other = await train(md), await train(md)
    child, follower = await train(md, parent=parent.id), await train(md, parent=other.id)
    await fill_record(md, child.id)
    with pytest.raises(PartlyMoved, match="the limit is"):
        await md.move_run(parent.id, "new")
    with interrupted_move(1), pytest.raises(PartlyMoved):
        await md.move_run(other.id, "new")
    assert other.id in (await md.delete(other.id, keep="used")).deleted
    assert [each.name for each in await md.contexts_of(follower.id)] == ["new"]
    assert f"the move of the run {parent.id} cannot be finished" in caplog.text
    assert child.id in (await md.delete(child.id)).deleted
    await md.gc()
    assert not await read_intents(md.backend, await md.revision())
