"""The times of files in a remote storage."""

import time
from datetime import UTC, datetime
from unittest import mock

import pytest

from synod.filestore.remote import modified_ms
from synod.filestore.sources import Source

EARLY, LATE = datetime.fromtimestamp(1, UTC), datetime.fromtimestamp(2, UTC)


@pytest.fixture
def source():
    source = Source("memory://times", None)
    with mock.patch.object(type(source.filesystem()[0]), "modified", return_value=LATE):
        yield source


@pytest.mark.parametrize(("info", "requests"), [({"LastModified": LATE, "created": EARLY}, 0), ({"created": EARLY}, 1)])
def test_the_time_of_creation_is_never_taken_for_that_of_the_last_write(source, info, requests):
    assert modified_ms(source, {"name": "file", **info}) == 2000
    assert source.filesystem()[0].modified.call_count == requests


def test_a_file_that_is_listed_without_any_time_is_new_and_costs_no_request(source):
    before_ms = time.time_ns() // 1_000_000
    assert modified_ms(source, {"name": "file"}) >= before_ms
    assert source.filesystem()[0].modified.call_count == 0
