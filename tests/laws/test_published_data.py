"""A copied version reads as it was published until it is purged, and a purge erases it."""

import contextlib
import io
import os
import shutil
import tempfile
import uuid
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import synod
from replica.client.errors import Compacted
from synod.filestore.sources import local_path
from synod.metadata.api.run_names import plan_download
from synod.metadata.maintenance.check import check
from synod.metadata.tracking.artifacts.files import fetch_files
from tests.laws.laws_support import law
from tests.support.file_names import contents, make

pq = pytest.importorskip("pyarrow.parquet", reason="the extra `data` is not installed")

pytestmark = pytest.mark.heavy

NAMES = st.sampled_from(["a.csv", "b.csv", "more/c.csv"])
CELLS = st.integers(0, 2)
CHOICE = st.integers(0, 7)
STEPS = st.one_of(
    st.tuples(st.sampled_from(["overwrite", "add", "publish_file"]), NAMES, CELLS),
    st.tuples(st.just("remove"), NAMES),
    st.tuples(st.sampled_from(["publish", "publish", "wipe", "collect"])),
    st.tuples(st.sampled_from(["purge", "go_back"]), CHOICE),
)


@contextlib.contextmanager
def machine(top, data_location=""):
    """Yield an empty store whose files are all below ``top``."""
    variables = {"SYNOD_HOME": str(top), "SYNOD_ARTIFACTS": f"{top}/root", "SYNOD_DATA_CACHE": f"{top}/cache"}
    variables["SYNOD_DATA_FOLDER"] = data_location or f"{top}/data"
    with mock.patch.dict(os.environ, variables), synod.connect("memory:") as store:
        yield synod.Metadata(store)
        assert store.call(check).faults == []


def table(cell):
    return b"n\n%d\n" % cell


class History:
    """A user's directory, and the files that each of its versions must have."""

    def __init__(self, md, top):
        self.md, self.top, self.source = md, top, make(top / "source", {"a.csv": table(0)})
        self.versions = {}
        self.published = set()
        """The content of every file that was ever published."""

    def overwrite(self, name, cell):
        make(self.source, {name: table(cell)})  # into the same inode, which a link to the source would show

    def remove(self, name):
        (self.source / name).unlink(missing_ok=True)

    def wipe(self):
        shutil.rmtree(self.source)
        self.source.mkdir()

    def publish(self):
        if files := contents(self.source):
            self._publish(self.source, files, options={"format": "csv"})

    def publish_file(self, name, cell):
        self.overwrite(name, cell)
        self._publish(self.source / name, {Path(name).name: table(cell)})

    def add(self, name, cell):
        if self.versions:
            added = make(Path(tempfile.mkdtemp(dir=self.top)), {name: table(cell)})
            self._publish(added, [*self.versions.values()][-1] | contents(added), add=True)
            shutil.rmtree(added)

    def _publish(self, path, files, **arguments):
        self.versions[self.md.draft("dataset", "d", data=path, publish="revision", **arguments).name] = files
        self.published.update(files.values())

    def purge(self, choice):
        if self.versions:
            del self.versions[name := [*self.versions][choice % len(self.versions)]]
            uri = self.md.resolve(name).uri
            self.md.purge(self.md.archive(self.md.resolve(name)))
            assert not local_path(uri).exists()

    def collect(self):
        assert not self.md.gc(grace_s=0, unregistered=True).errors

    def go_back(self, choice):
        if self.versions:
            name, before = [*self.versions][choice % len(self.versions)], contents(self.source)
            fetch_files(*plan_download(self.md, name, None, self.source, None))
            after = contents(self.source)
            assert self.versions[name].items() <= after.items()
            assert set(before.values()) <= {*after.values(), *self.published}

    def verify(self, md):
        for name, files in self.versions.items():
            data = md.open(name)
            assert {file.name: data.open(file.name).read() for file in data.files} == files


@law
@given(st.lists(STEPS, min_size=4, max_size=12))
@example([("publish",), ("overwrite", "a.csv", 1), ("publish",), ("wipe",)])
@example([("publish",), ("publish",), ("add", "b.csv", 1), ("purge", 0), ("collect",), ("purge", 1), ("go_back", 0)])
def test_every_copied_version_reads_as_published_until_it_is_purged_and_a_backup_has_them_all(steps):
    with tempfile.TemporaryDirectory() as directory:
        top = Path(directory).resolve()
        with machine(top / "first") as md:
            history = History(md, top / "first")
            for action, *arguments in [("publish",), *steps]:
                getattr(history, action)(*arguments)
                history.verify(md)
            md.backup(top / "backup")
        shutil.rmtree(top / "first")
        with machine(top / "second") as history.md:
            history.md.restore(top / "backup")
            history.verify(history.md)
            history.purge(0)
            history.verify(history.md)


PLANTED = "078-05-1120"


def holders(md, top, bucket):
    """Return every key at any readable revision, and every file, that yields the planted cell."""
    found = set()
    for revision in range(1, md.revision() + 1):
        with contextlib.suppress(Compacted):
            found |= {
                item.key for item in md.store.range("", revision=revision) if PLANTED.encode() in item.key + item.value
            }
    files = contents(top) | bucket()
    for name, content in files.items():
        if PLANTED in (
            str(pq.read_table(io.BytesIO(content)).to_pydict()) if content[:4] == b"PAR1" else content.decode("latin-1")
        ):
            found.add(name)
    return found


@pytest.mark.filterwarnings("ignore::synod.filestore.errors.DataWarning")  # the manifest keeps one that quotes the cell
@pytest.mark.parametrize("is_remote", [False, True])
def test_after_a_purge_and_a_compaction_nothing_yields_a_planted_cell(tmp_path, is_remote):
    from synod import detection, exploration

    system, url = pytest.importorskip("fsspec").filesystem("memory"), f"memory://{uuid.uuid4().hex}"
    top, rows = tmp_path / "machine", "".join(f"{n},{n % 2}\n" for n in range(1, 40))

    def bucket():
        return {name: system.cat_file(name) for name in system.find(url)}

    with machine(top, url * is_remote) as md:
        source = make(
            tmp_path / "source", {"1.csv": f"id,ssn\n{rows}".encode(), "2.csv": f"id,ssn\n0,{PLANTED}\n".encode()}
        )
        version = md.draft("dataset", "people", data=source, key="id", publish="revision")
        make(source, {"2.csv": b"id,ssn\n0,1\n"})
        clean = md.draft("dataset", "people", data=source, key="id", publish="revision")
        data = md.open(version)
        exploration.record(md, exploration.profile(data))
        exploration.record(md, exploration.diff(data, md.open(clean)))
        detection.annotate(md, version, detection.detect(detection.read_table(data), {39: {"id": "0", "ssn": "1"}}))
        assert data[39]["ssn"] == md.open(md.resolve("people-errors"))[0]["value"] == PLANTED
        fetch_files(version, None, None)
        before = holders(md, top, bucket)
        assert sum(isinstance(each, bytes) for each in before) >= 3
        for part in ("cache/blocks/derived", "cache/downloads", "2.csv", ".parquet"):
            assert any(part in str(each) for each in before)

        md.purge(md.archive(version))
        for name in ("people", "people-profile", "people-diff", "people-errors"):
            assert PLANTED not in repr(md.history(md.versions(name)[0]))
        md.store.compact(md.revision())
        assert holders(md, top, bucket) == set()
        assert md.open(clean).to_arrow().num_rows == 40
