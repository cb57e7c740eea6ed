"""Scrubbing: cancellation, resource use, and what counts as corruption."""

import errno
import os
import re
import threading

import pytest

from replica.kv.layout import CorruptState
from replica.storage.errors import CorruptSnapshot, CorruptStorage, ResourcesExhausted
from replica.storage.state import scrub as scrubbing
from replica.storage.state.layers import Layers, write_layer
from replica.storage.state.scrub import Scrub, ScrubCancelled, TruncationDetector
from replica.storage.state.store import LmdbStore


@pytest.fixture
def layer(tmp_path):
    """A layer, and the directory that holds it."""
    layers = Layers(tmp_path / "layers")
    staged = tmp_path / "staged"
    written = write_layer(staged, [("table", [(b"%04d" % number, bytes(100)) for number in range(1000)])])
    layers.publish(staged, written.name)
    return layers, written


def test_a_cancelled_scrub_ends_at_once_however_long_its_last_chunk_took(layer, monkeypatch):
    """A stalled disk or process makes a chunk take minutes."""
    scrub = Scrub([], layer[0], [layer[1]])
    reading = threading.Event()
    clock = iter([0.0])

    def now():
        reading.set()
        return next(clock, 3600.0)

    monkeypatch.setattr(scrubbing.time, "monotonic", now)
    caught = []

    def run():
        try:
            scrub.run()
        except ScrubCancelled as error:
            caught.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    assert reading.wait(30)
    scrub.cancel()
    thread.join(30)
    assert caught


@pytest.mark.parametrize(("code", "raised"), [(errno.EIO, CorruptSnapshot), (errno.EMFILE, ResourcesExhausted)])
def test_resource_exhaustion_is_not_reported_as_corruption(layer, monkeypatch, code, raised):
    def fail(*_arguments, **_options):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(scrubbing, "open", fail, raising=False)
    with pytest.raises(raised):
        Scrub([], layer[0], [layer[1]])


def test_a_file_of_unknown_size_is_checked_again(tmp_path, monkeypatch):
    file = tmp_path / "file"
    file.write_bytes(bytes(10))
    extents = TruncationDetector()
    extents.check([file])
    with monkeypatch.context() as patched:
        patched.setattr(scrubbing.os, "stat", lambda _path: (_ for _ in ()).throw(PermissionError()))
        extents.check([file])
    os.truncate(file, 5)
    with pytest.raises(CorruptStorage, match="from 10 to 5 bytes"):
        extents.check([file])
    file.unlink()
    with pytest.raises(CorruptStorage, match="missing"):
        extents.check([file])


def test_views_are_closed_before_the_layers_are_read(layer):
    """An open view blocks the reuse of its pages, and keeps a replaced file's space allocated."""

    class View:
        is_closed = False

        def verify(self, *, between):
            assert not self.is_closed
            return 0

        def close(self):
            self.is_closed = True

    view = View()
    scrub = Scrub([view], layer[0], [layer[1]])
    read = scrub._read

    def reading(*arguments):
        assert view.is_closed
        read(*arguments)

    scrub._read = reading
    scrub.run()
    assert scrub.bytes == layer[1].bytes


def test_a_corrupt_branch_key_is_found_although_every_record_is_intact(tmp_path):
    """The first key of a page is repeated in its branch page, where no checksum covers it."""
    keys = [b"key%04d" % number for number in range(1000)]
    store = LmdbStore(tmp_path)
    store.put_many("table", [(key, b"value" * 20) for key in keys], append=True)
    store.commit()
    Scrub([store.view()], Layers(tmp_path), []).run()
    with (tmp_path / "data.mdb").open("r+b") as file:
        signpost = re.search(rb"key03\d\d(?!value)", file.read())
        file.seek(signpost.start() + 4)
        file.write(b"9")
    assert any(store.get("table", key) is None for key in keys)
    with pytest.raises(CorruptState, match="a lookup does not find it"):
        Scrub([store.view()], Layers(tmp_path), []).run()
    store.close()
