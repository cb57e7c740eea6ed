"""Random search among several stores finds nothing, except planted bugs."""

from contextlib import closing

import pytest

from tests.model.copies import rules
from tests.model.copies.machine import CopySearch
from tests.model.copies.planted import PLANTED
from tests.model.copies.world import Sites
from tests.support.marks import first_and_last

SEED = 1
STEPS_MAX = 6000
"""Far more than the seed needs: another release of Hypothesis draws other steps from it."""

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]


def test_restores_and_imports_agree_with_the_model(tmp_path):
    CopySearch(tmp_path).run(SEED, 330)


def test_the_model_knows_that_a_moved_run_takes_its_version(tmp_path):
    with closing(Sites(tmp_path)) as world:
        site = world.sites[0]
        rules.train.function(world, site=site, name="first", experiment="vision", steps=[0], model="net", alias=None)
        rules.move_run.function(world, site=site, run=0, experiment="speech")
        assert [version.experiments for version in site.state.versions.values()] == [{"speech"}]
        world.compare(site)


@pytest.mark.parametrize(("own_name", "expected"), [(None, "theirs"), ("ours", "ours")])
def test_a_new_attempt_brings_its_name_unless_the_copy_was_renamed(tmp_path, own_name, expected):
    """The model allows either name."""
    with closing(Sites(tmp_path)) as world:
        source, site = world.sites[:2]

        def copy():
            rules.export_all.function(world, site=source, is_cut_short=False)
            rules.restore.function(world, site=site, source=world.copies[-1], writes=None)

        rules.record_run.function(world, site=source, name="first", experiment="vision", key=None)
        copy()
        if own_name:
            rules.rename_run.function(world, site=site, run=0, name=own_name)
        rules.resume.function(world, site=source, run=0, step=1, more=1)
        rules.rename_run.function(world, site=source, run=0, name="theirs")
        copy()
        assert [run.name for run in site.state.runs.values()] == [expected]


@pytest.mark.parametrize("name", first_and_last(list(PLANTED)))
def test_random_search_finds_a_planted_bug(tmp_path, name):
    bug = PLANTED[name]
    search = CopySearch(tmp_path, only=bug.rules.split())
    with bug.patch(), pytest.raises(AssertionError, match=bug.symptom):
        search.run_without_replay(SEED, STEPS_MAX)
    print(f"{name}: found after {search.steps_to_failure} steps")  # noqa: T201 - shown with -s
