"""Backup, prune, restore and gc lose nothing and forget nothing, whichever of their requests to S3 fails."""

import io
import itertools
import os
import re
import shutil
import threading
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from replica.client import connect
from synod.cli import main
from synod.complete_backup.snapshots import CompleteBackups
from synod.filestore import sources
from synod.metadata import Metadata
from synod.metadata.runs.lifecycle.experiments import read_artifact_uri
from synod.metadata.uploads.locations import Locations
from tests.integration.deploy.restore_support import synod
from tests.support.object_stores import ObjectServer, S3Bucket
from tests.support.s3 import BUCKET

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(3600)]

ROOT, BACKUPS = f"s3://{BUCKET}/root/", f"s3://{BUCKET}/backups"
COMMANDS = {
    "backup": f"backup {BACKUPS} --all --keep 1",
    "prune": f"backup {BACKUPS} --prune --keep 1",
    "restore": f"restore {BACKUPS} --files",
    "restore beside a newer file": f"restore {BACKUPS} --files",
    "restore the keys": f"restore {BACKUPS} --endpoints file:restored",
    "gc": "md gc --grace 0",
}
FAULTS = ("404 once", "404", "403", "500", "silence")
IMPORTED = b"a file that only a listing finds"


@pytest.fixture
def server(tmp_path, monkeypatch):
    pytest.importorskip("s3fs")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ARTIFACTS", ROOT)
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path / 'store'}")
    monkeypatch.setattr(sources, "ATTEMPTS", 2)
    monkeypatch.setattr(sources, "BACKOFF_INITIAL_S", 0.001)
    with closing(ObjectServer(S3Bucket())) as server:
        S3Bucket.configure(monkeypatch, server.url)
        yield server


def train(name):
    """Record a run with one file, and return the directory to which MLflow's client would upload for it."""
    with connect("file:store") as store:
        md = Metadata(store)
        with md.execution("synod.run", name=name) as run:
            run.log_artifact(name.encode(), "weights")
        found, revision = md.get(run.id), md.revision()
        uri = store.call(lambda inner: read_artifact_uri(md._inner(inner).backend, found, revision))
    return Locations(sources.absolute_uri(os.environ["SYNOD_ARTIFACTS"], directory=True)).to_native(uri)


def contents(blobs, prefix):
    return {name: blob.content for name, blob in blobs.items() if name.startswith(prefix)}


def saved_contents(location):
    """Return the contents of the files of each snapshot. Raises if any part of one cannot be restored."""
    backups, found = CompleteBackups(location), []
    for snapshot in map(backups.read, backups.names()):
        backups.write_keys(snapshot, io.BytesIO())
        files = [file for store in snapshot.stores for entry in backups.catalog(store.catalog) for file in entry.files]
        found.append({b"".join(backups.repository.blob(file.digest).stream()) for file in files})
    return found


class Fault:
    """Fails the request with a number, and unless it happens once, every repetition of that request."""

    def __init__(self, server, kind="", number=-1):
        self.requests, self._kind, self._number, self._lock = [], kind, number, threading.Lock()
        is_silent = kind == "silence"
        server.ignore = lambda request: is_silent and self._strikes(request)
        server.refuse = lambda request: not is_silent and self._strikes(request) and int(kind[:3])

    def _strikes(self, request):
        with self._lock:
            self.requests.append(f"{request.method} {request.target}")
            if self._kind == "404 once" or not 0 <= self._number < len(self.requests):
                return len(self.requests) == self._number + 1
            return self.requests[-1] == self.requests[self._number]


class Scene:
    """A store with garbage, and two snapshots of it. Each trial starts from the same state."""

    def __init__(self, server, monkeypatch, command):
        self._server, self._bucket, self._monkeypatch, self._command = server, server.service, monkeypatch, command
        train("deleted")
        synod(f"backup {BACKUPS} --all")
        imported = train("kept").removeprefix(f"s3://{BUCKET}/") + "imported"
        self._bucket.put(imported, IMPORTED)
        synod("md delete synod.run:deleted --cascade --keep-files --yes")
        synod(f"backup {BACKUPS} --all")
        if command == "backup":
            train("new")
        self._live = {name: data for name, data in contents(self._bucket.blobs, "root/").items() if data != b"deleted"}
        if "--files" in COMMANDS[command]:
            del self._bucket.blobs[next(name for name, data in self._live.items() if data == b"kept")]
        if command == "restore beside a newer file":
            self._bucket.put(imported, b"rewritten")
            self._live[imported] = b"rewritten"
        self._blobs = dict(self._bucket.blobs)
        assert b"deleted" in contents(self._blobs, "root/").values()
        shutil.copytree("store", "pristine")

    def run(self, kind="", number=-1):
        """Run the command under a fault, check what it leaves, and return its requests."""
        for file in Path("store").rglob("*"):  # in place, since a copied store gets a new id
            if file.is_file() and not Path("pristine", *file.parts[1:]).exists():
                file.unlink()
        shutil.copytree("pristine", "store", dirs_exist_ok=True)
        shutil.rmtree("restored", ignore_errors=True)
        self._bucket.blobs = dict(self._blobs)
        fault = Fault(self._server, kind, number)
        with self._monkeypatch.context() as patch:
            if kind == "silence":
                S3Bucket.configure(patch, self._server.url, read_timeout=0.1)
            result = CliRunner().invoke(main, COMMANDS[self._command], catch_exceptions=False)
        Fault(self._server)
        try:
            self._check(has_succeeded=result.exit_code == 0)
        except Exception as error:
            error.add_note(f"after {kind} for {fault.requests[number : number + 1]}, it printed: {result.output}")
            raise
        return fault.requests

    def _check(self, *, has_succeeded):
        if self._command == "restore beside a newer file":
            assert not has_succeeded, "it does not report the newer file"
            synod(COMMANDS[self._command], 1)
        elif self._command.startswith("restore") and not has_succeeded:
            synod(COMMANDS[self._command])
        elif self._command == "gc" and has_succeeded:
            assert contents(self._bucket.blobs, "root/") == self._live
        if self._command == "restore the keys":
            synod("md show synod.run:kept --endpoints file:restored")
            (claim,) = (name for name in self._bucket.blobs if "-claims/" in name)
            synod(f"md gc --drop-claim {Path(claim).name.rpartition('-')[0]}")
        synod(COMMANDS["gc"])
        assert contents(self._bucket.blobs, "root/") == self._live
        saved = saved_contents(BACKUPS)
        assert any({b"kept", IMPORTED} <= each for each in saved)
        if has_succeeded and self._command == "backup":
            assert saved[-1] == set(self._live.values())


@pytest.mark.parametrize("command", COMMANDS)
def test_each_kind_of_request_fails_in_one_way(server, monkeypatch, command):
    scene = Scene(server, monkeypatch, command)
    # The last listing of the snapshots is the one that decides what is pruned.
    kinds = {re.sub(r"[0-9a-f]{2,}|\d", "", request): number for number, request in enumerate(scene.run())}
    for number, fault in zip(kinds.values(), itertools.cycle(FAULTS)):
        scene.run(fault, number)


@pytest.mark.parametrize("command", ["prune", "restore beside a newer file", "gc"])
def test_one_404_is_never_taken_for_an_absence(server, monkeypatch, command):
    scene = Scene(server, monkeypatch, command)
    for number, request in enumerate(scene.run()):
        if "/blobs/" not in request:
            scene.run("404 once", number)


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("command", COMMANDS)
def test_every_request_fails_in_every_way(server, monkeypatch, command, fault):
    scene = Scene(server, monkeypatch, command)
    for number in range(len(scene.run())):
        scene.run(fault, number)


@pytest.mark.parametrize("options", ["", "--json"])
@pytest.mark.parametrize("command", ["md delete synod.run:run --cascade", "md usage"])
def test_a_command_that_cannot_list_files_fails(server, command, options):
    train("run")
    server.refuse = lambda _request: 403
    synod(f"{command} {options}", 1)
    Fault(server)
    synod(COMMANDS["gc"])
    assert (b"run" in contents(server.service.blobs, "root/").values()) == (command == "md usage")


def test_a_list_with_a_damaged_snapshot_fails(server):
    train("run")
    synod(f"backup {BACKUPS} --all")
    server.service.put(next(name for name in server.service.blobs if "/snapshots/" in name), b"junk")
    assert "1 snapshot cannot be read" in synod(f"restore {BACKUPS} --list", 1).stderr


def test_nothing_is_pruned_unless_a_snapshot_is_listed(server):
    train("run")
    synod(f"backup {BACKUPS} --all")
    blobs = server.service.blobs = {name: blob for name, blob in server.service.blobs.items() if "/snap" not in name}
    before = dict(blobs)
    assert "no finished backup" in synod(COMMANDS["prune"], 1).stderr
    assert blobs == before


@pytest.mark.parametrize("loss", ["bucket", "objects", "directory"])
def test_the_last_copy_outlives_the_loss_of_the_artifact_root(server, monkeypatch, loss):
    if loss == "directory":
        monkeypatch.setenv("SYNOD_ARTIFACTS", str(Path("root").absolute()))
    imported = sources.Source(train("imported")).child("imported")
    if imported.path is None:
        server.service.put(imported.uri.removeprefix(f"s3://{BUCKET}/"), IMPORTED)
    else:
        Path(imported.path).parent.mkdir(parents=True)
        Path(imported.path).write_bytes(IMPORTED)
    synod("backup backups --all --keep 1")
    server.service.blobs, server.service.exists = {}, loss != "bucket"
    shutil.rmtree("root", ignore_errors=True)
    for _ in range(2):
        assert "not backed up" in synod("backup backups --all --keep 1", 1).stdout
    server.service.exists = True
    train("later")  # the root is in use again, and still lacks the file
    for _ in range(2):
        assert "it has the last copy" in synod("backup backups --all --keep 1").stdout
    assert [IMPORTED in each for each in saved_contents("backups")] == [True, False]
