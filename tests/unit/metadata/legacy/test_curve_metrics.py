"""The values that old versions take from their runs' curves."""

from unittest import mock

import pytest

from replica.client import connect_async
from synod.metadata import Artifact, AsyncMetadata
from synod.metadata.legacy.curve_metrics import Moment, infer_from_curves
from synod.metadata.metrics import columns
from synod.metadata.metrics.summaries import merge_by_name
from synod.metadata.model import Point

STEPS = 10_000


@pytest.fixture
async def infer():
    """Infer values at moments, from a point at each step of ``loss`` and at two of ``rare``. Times are steps + 1."""
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await md.define_type("Train", kind="execution")
        backend, run = md.backend, await md.put_execution("Train")
        curves = {"loss": range(STEPS), "rare": (5, STEPS - 1)}
        await md.log_metrics(run, {name: [Point(at, at, at + 1) for at in own] for name, own in curves.items()})
        await backend.merger.merge_all()
        revision = await md.revision()
        (summaries,) = await backend.summaries.read([run.id], None, revision)

        async def metrics_at(*moments):
            versions = [(Artifact(id=1, type="synod.model"), each) for each in moments]
            found = await infer_from_curves(
                backend.series, run.id, versions, ends=merge_by_name(summaries), resumes=[], revision=revision
            )
            return [each.metrics for each in found]

        yield metrics_at


@pytest.mark.parametrize("moment", [Moment(STEPS - 2, 0), Moment(None, STEPS - 1), Moment(5000, 0)])
async def test_only_the_points_near_a_version_are_decoded(infer, moment):
    with mock.patch.object(columns, "Point", wraps=Point) as decoded:
        assert await infer(moment) == [{"loss": moment.step or STEPS - 2, "rare": 5}]
    assert 0 < decoded.call_count <= (columns.COLUMN_POINTS if moment.step == 5000 else 200)


async def test_a_version_far_from_the_end_or_from_any_point_gets_the_last_one_before_it(infer):
    found = await infer(Moment(None, 4), Moment(None, STEPS - 1), Moment(9000, 0), Moment(None, 0))
    assert found == [{"loss": 3}, {"loss": STEPS - 2, "rare": 5}, {"loss": 9000, "rare": 5}, {}]
