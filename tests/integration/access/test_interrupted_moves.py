"""A writer deletes a run while the move of another run is interrupted."""

import pytest

from replica.client import PermissionDenied
from synod import PartlyMoved
from synod.metadata import Metadata
from tests.integration.access.protected_team import GOOD, protected_team
from tests.support.moves import interrupted_move

pytestmark = pytest.mark.heavy


def test_a_deletion_finishes_the_moves_of_its_own_team_only(shared_site, protected, tmp_path, caplog):
    def start_move(team):
        """Leave a child of the run that made the protected version in the former experiment."""
        md = team.maintainer.md
        with md.execution("synod.run", context="experiment", parent=team.run.id) as child:
            pass
        with interrupted_move(1), pytest.raises(PartlyMoved):
            md.move_run(team.run.id, "new")
        return lambda: [each.name for each in md.contexts_of(child.id)]

    with protected_team(shared_site, tmp_path / "other") as other:
        foreign_homes = start_move(other)
        own_homes = start_move(protected)
        with pytest.raises(PermissionDenied):
            Metadata(protected.writer.store, prefix=other.prefix).get(other.run.id)
        before = other.admin.store.range(other.prefix).all()
        with protected.writer.md.execution("synod.run", context="mine") as run:
            pass
        caplog.clear()
        assert protected.writer.md.delete(run.id).deleted.keys() == {run.id}
        assert (own_homes(), foreign_homes(), caplog.messages) == (["new"], ["experiment"], [])
        assert other.admin.store.range(other.prefix).all() == before
    protected.expect(GOOD)
