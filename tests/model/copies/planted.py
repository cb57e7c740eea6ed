"""Planted bugs in restore and import. The first is how release 0.4.0 matched objects."""

from synod.metadata.runs.attempts.copy_merge import AttemptMerge
from synod.metadata.transfer.edges import EdgeLoader
from synod.metadata.transfer.matching import Matcher
from synod.metadata.transfer.planner import ImportPlanner
from tests.model.planted import PlantedBug


async def _trust_serial_numbers(original, self, way, *arguments):
    return way in {"id", "origin"} or await original(self, way, *arguments)


def _show_hidden_points(original, self, *arguments, **options):
    return [entry._replace(hidden=False) for entry in original(self, *arguments, **options)]


def _overlook_resumes(_original, _self, _record):
    return None


async def _overlook_moves(_original, _self, _edge, _revision):
    return False


PLANTED = {
    "serial-numbers": PlantedBug(
        Matcher, "_is_evidence", _trust_serial_numbers,
        "train back_up_cluster back_up roll_back restore", r"(runs|versions): .* are missing|of another run",
    ),
    "discarded-points": PlantedBug(
        AttemptMerge, "merge", _show_hidden_points,
        "train resume export_all restore", r"or hidden ones",
    ),
    "discarded-media": PlantedBug(
        ImportPlanner, "_leave_out_discarded_media", _overlook_resumes,
        "train resume back_up restore", r"has the media",
    ),
    "moved-runs": PlantedBug(
        EdgeLoader, "_is_moved", _overlook_moves,
        "record_run move_run export_all restore", r"experiments of run",
    ),
}  # fmt: skip
