"""Each law finds a bug that is planted in the code that keeps it."""

import hypothesis
import pytest
from msgspec.structs import replace

from synod.metadata.attempts.starter import AttemptStarter
from synod.metadata.metrics.archive import PointArchive
from synod.metadata.tracking.upload.backfill import Backfill
from synod.metadata.transfer.resumed_runs import ResumedRunLoader
from tests.laws import test_laws as laws
from tests.model.planted import PlantedBug


def _do_nothing(*_):
    return None


def _overwrite_later_parameters(original, self, *arguments):
    return original(replace(self, params=set()), *arguments)


def _trust_the_clock(original, self, *arguments, **options):
    original(self, *arguments, **options | {"connected": False})


ORDER = laws.test_the_order_and_the_number_of_syncs_change_no_curve_and_no_alias
PLANTED = {
    "archive": (laws.test_acknowledged_points_and_parameters_stay_readable, PointArchive, "add", _do_nothing),
    "late-parameters": (ORDER, Backfill, "write", _overwrite_later_parameters),
    "late-media": (ORDER, Backfill, "hides", _do_nothing),
    "clock": (
        laws.test_clocks_change_nothing_that_was_logged_while_connected,
        AttemptStarter,
        "__init__",
        _trust_the_clock,
    ),
    "restored-attempts": (laws.test_a_restore_undoes_a_deletion, ResumedRunLoader, "add", _do_nothing),
}


@pytest.mark.heavy
@pytest.mark.parametrize("name", PLANTED)
def test_a_law_finds_a_planted_bug(tmp_path, monkeypatch, name):
    law, owner, method, override = PLANTED[name]
    until_found = hypothesis.settings(laws.law, max_examples=500, phases=["explicit", "generate"])
    monkeypatch.setattr(law, "_hypothesis_internal_use_settings", until_found)
    with PlantedBug(owner, method, override, "", "").patch(), pytest.raises(AssertionError, match="=="):
        law(tmp_path)
