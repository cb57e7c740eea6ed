"""A deletion stays atomic, unless it is too large and the user agrees to pieces."""

import pytest
from click.testing import CliRunner

from replica.client import InvalidArgument, connect
from replica.kv import evaluation
from synod.cli import large_deletions, main


@pytest.fixture
def url(tmp_path, monkeypatch):
    monkeypatch.setattr(evaluation, "DELETE_RANGE_KEYS_MAX", 10)
    monkeypatch.setattr(large_deletions, "PIECE_KEYS", 4)
    with connect(url := f"file:{tmp_path}/store") as store:
        store.put_many(
            {f"{prefix}{number}": "v" for prefix, count in (("a/", 12), ("b/", 10)) for number in range(count)}
        )
    return url


def test_only_a_deletion_beyond_the_limit_goes_in_pieces(url):
    def delete(*words):
        return CliRunner().invoke(main, ["delete", *words, "--prefix", "--endpoints", url])

    refused = delete("a/")
    assert (refused.exit_code, "--in-pieces" in refused.output) == (2, True)
    assert delete("b/", "--in-pieces", "--json").output.startswith('{"revision": 23, "count": 10')
    assert delete("a/", "--in-pieces").output == "removed 12\n"
    with connect(url) as store:
        assert list(store.range("")) == []


def test_a_person_is_asked(url, monkeypatch):
    answers = [False, True]
    monkeypatch.setattr("click.confirm", lambda *_, **__: answers.pop(0))
    with connect(url) as store:
        with pytest.raises(InvalidArgument):
            large_deletions.delete_prefix(store, b"a/", in_pieces=False, may_ask=True)
        assert large_deletions.delete_prefix(store, b"a/", in_pieces=False, may_ask=True).count == 12
        assert len(list(store.range(""))) == 10


def test_a_put_is_attached_to_a_lease(url):
    def run(*words):
        return CliRunner().invoke(main, [*words, "--endpoints", url])

    lease = run("lease", "grant", "1h").output.strip()
    assert [run("put", "k", "v", "--lease", lease, *more).exit_code for more in ([], ["--ttl", "1s"])] == [0, 2]
    run("lease", "revoke", lease)
    assert (run("get", "k").exit_code, run("put", "k", "v", "--lease", lease).exit_code) == (3, 3)
