"""A backup has the console's saved views, and a restore points them at the restored objects."""

import tarfile
from pathlib import Path

from tests import formats
from tests.unit.metadata.transfer.backup.saved_views_support import save, views


def fill(md, *names):
    md.define_type("Train", kind="execution")
    md.define_type("Study", kind="context")
    return [(md.put_execution("Train", name=name).id, md.put_context("Study", name=name).id) for name in names]


def test_views_are_restored_with_the_ids_that_their_objects_get(md, team, tmp_path):
    (first, study), (second, _) = fill(md, "a", "b")
    fill(team, "earlier")
    save(md, "both", f"/compare?runs={first}%2C{second}")
    save(md, "study", f"/runs?experiment={study}&order=name&at=7")
    save(md, "by id", f"/runs?filter=id+%3D+{first}")
    save(md, "gone", f"/compare?runs={second + 1}")
    save(md, "taken", "/runs?order=name")
    save(team, "taken", "/runs")
    md.backup(tmp_path / "backup")
    assert team.restore(tmp_path / "backup", dry_run=True).imported.added["saved views"] == 3
    assert not team.restore(tmp_path / "backup", runs=["a"]).imported.added["saved views"]
    assert views(team) == {"taken": "/runs"}
    report = team.restore(tmp_path / "backup").imported
    first, second, study = (team.lookup(name).id for name in ("Train:a", "Train:b", "Study:a"))
    assert views(team) == {
        "both": f"/compare?runs={first}%2C{second}",
        "study": f"/runs?experiment={study}&order=name",
        "by id": f"/runs?filter=id+%3D+{first}",
        "taken": "/runs",
    }
    assert [conflict.split("'")[1] for conflict in report.conflicts] == ["gone", "taken"]
    assert team.restore(tmp_path / "backup").imported.there["saved views"] == 3


def test_the_view_in_the_sample_of_format_2_is_restored(md, tmp_path):
    with tarfile.open(Path(formats.__file__).parent / "metadata-backup/2.tar.xz") as packed:
        packed.extractall(tmp_path, filter="data")
    assert md.restore(tmp_path / "backup").imported.conflicts == []
    assert views(md) == {"by name": "/runs?order=name"}
