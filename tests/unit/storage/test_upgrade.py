"""Holds in a data directory, and the lockout of earlier releases."""

import os

import msgspec
import pytest

from replica.storage.data_directory import format_directory, new_identity, open_directory, read_identity
from replica.storage.errors import NotFormatted
from replica.storage.recovery import format_storage, open_storage
from replica.storage.upgrade import Hold, Holds, lock_out_below, merge_holds, read_holds


@pytest.fixture
def data(tmp_path):
    format_directory(tmp_path / "data", new_identity("c", 1, 6), lambda _directory: None)
    return tmp_path / "data"


def test_a_release_cancels_only_the_holds_that_it_has_seen_and_for_good(data):
    seen, unseen = Holds.at(2), Holds.at(2)
    for change in (seen, unseen, Holds(released=seen.active), seen):
        merge_holds(data, change)
    assert read_holds(data) == Holds(unseen.active, seen.active)
    merge_holds(data, seen, cluster_level=3)
    assert read_holds(data) == Holds()


@pytest.mark.parametrize(("held", "cluster_level", "version"), [(2, 2, 6), (3, 2, 7), (2, 3, 7)])
def test_a_hold_prevents_the_lockout_unless_the_cluster_has_passed_it(data, held, cluster_level, version):
    with open_directory(data) as directory:
        merge_holds(data, Holds.at(held))
        lock_out_below(directory, 3, cluster_level)
    assert read_identity(data).format == version


def test_only_a_data_directory_takes_a_hold(tmp_path):
    with pytest.raises(NotFormatted):
        merge_holds(tmp_path, Holds.at(2))


@pytest.mark.parametrize("fields", [(2, "../FORMAT"), (2, "0" * 16 + "\n"), (0, "0" * 16), (1000, "0" * 16)])
def test_a_hold_that_has_no_valid_file_name_does_not_decode(fields):
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(fields, Hold)


@pytest.fixture
def syncs_after_one_failure(monkeypatch):
    """Make a directory's next sync fail, and return the list that collects its later ones."""

    def intercept(directory):
        failures, syncs = [OSError("interrupted")], []

        def flush(descriptor):
            if os.path.samestat(os.fstat(descriptor), directory.stat()):
                if failures:
                    raise failures.pop()
                syncs.append(directory)

        monkeypatch.setattr("replica.files.atomic_files.flush", flush)
        return syncs

    return intercept


def test_a_lockout_that_was_interrupted_before_its_sync_is_made_durable_at_startup(tmp_path, syncs_after_one_failure):
    format_storage(tmp_path, cluster="c", replica=1, manifest=None)
    syncs = syncs_after_one_failure(tmp_path)
    with open_directory(tmp_path) as directory, pytest.raises(OSError, match="interrupted"):
        lock_out_below(directory, 3, 2)
    storage = open_storage(tmp_path, verify=False)
    try:
        assert (storage.identity.format, len(syncs)) == (7, 1)
    finally:
        storage.close()


def test_a_hold_whose_sync_failed_is_synced_by_the_retry_but_not_by_polling(data, syncs_after_one_failure):
    syncs, hold = syncs_after_one_failure(data), Holds.at(2)
    with pytest.raises(OSError, match="interrupted"):
        merge_holds(data, hold)
    assert merge_holds(data, hold) == merge_holds(data, Holds()) == hold
    assert len(syncs) == 1
