"""Remote files are fetched ahead of their reader, concurrently, once, and within the memory bound."""

import threading

import pytest

from synod.datasets.content import Changed
from synod.datasets.content.reading import prefetcher
from synod.filestore.sources import Source

pytestmark = pytest.mark.heavy

COUNT = 24


@pytest.fixture
def remote(md, web):
    def publish(suffix="png"):
        for n in range(COUNT):
            (web.root / f"{n:02}.{suffix}").write_text(f"a,b\n{n:02},x\n")
        data = md.open(md.draft("dataset", "d", data=web.root, uri=web.url("")))
        web.sent.clear()
        return data

    return publish


READERS = {
    "iteration": ("png", list),
    "shard": ("png", lambda data: list(data.shard(seed=1))),
    "batch": ("png", lambda data: data.__getitems__(range(COUNT)[::-1])),
    "indexing": ("png", lambda data: [data[n] for n in range(COUNT)]),
    "table": ("csv", lambda data: data.to_arrow()),
}


@pytest.mark.parametrize("reader", READERS)
def test_files_are_fetched_concurrently_and_once(remote, web, monkeypatch, reader):
    suffix, read = READERS[reader]
    data, fetch, overlapped, waiting = remote(suffix), Source.read, threading.Event(), []

    def read_when_others_do(*arguments):
        waiting.append(1)
        if len(waiting) == 4:
            overlapped.set()
        assert overlapped.wait(30), "the reader waits for one file at a time"
        return fetch(*arguments)

    monkeypatch.setattr(Source, "read", read_when_others_do)
    assert len(read(data)) == len(web.sent) == COUNT


def test_no_more_than_the_bound_is_fetched_ahead(remote, monkeypatch):
    data, started = remote(), []
    monkeypatch.setattr(prefetcher, "BYTES_MAX", 3 * data.files[0].size)
    fetcher = data._fileset.fetcher
    monkeypatch.setattr(data._fileset, "fetcher", lambda file: started.append(file) or fetcher(file))
    assert [len(started) - done for done, _ in enumerate(data, 1)] == [3] * (COUNT - 3) + [2, 1, 0]


def test_a_changed_file_fails_only_when_it_is_reached(remote, web):
    samples = iter(remote())
    (web.root / "02.png").write_text("a,b\n99,y\n")
    assert [next(samples)["name"] for _ in range(2)] == ["00.png", "01.png"]
    with pytest.raises(Changed):
        next(samples)
