"""Tests that a data directory of any earlier format opens without loss and is upgraded no further than necessary."""

import json
import tarfile
from pathlib import Path

import pytest

from replica.client import connect
from replica.storage.data_directory import FORMAT_VERSION
from tests.formats import __file__ as formats
from tests.formats.__main__ import COUNTED, KEYS, LONG_KEY

ARCHIVES = sorted(Path(formats).parent.glob("*.tar.xz"), key=lambda path: int(path.name.partition(".")[0]))


def test_there_is_an_archive_of_each_format():
    assert [path.name for path in ARCHIVES] == [f"{number}.tar.xz" for number in range(1, FORMAT_VERSION + 1)]


@pytest.mark.heavy
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name.removesuffix(".tar.xz"))
def test_the_directory_of_a_killed_replica_opens_without_loss_and_accepts_writes(tmp_path, archive):
    with tarfile.open(archive) as packed:
        packed.extractall(tmp_path, filter="data")
    written = {b"k/%02d" % number: f"value {number} ü".encode() for number in range(KEYS - 1)}
    version = int(archive.name.partition(".")[0])
    for opened in range(2):
        with connect(f"file:{tmp_path / 'data'}") as store:
            assert {item.key: item.value for item in store.range(prefix="k/")} == written
            has_long_key = version >= 6
            assert [item.key for item in store.range(prefix="long/")] == [LONG_KEY] * has_long_key
            assert store.add("visits", 1).value == COUNTED + opened + 1
            store.put("k/later", "is kept")
            written[b"k/later"] = b"is kept"
        assert json.loads((tmp_path / "data" / "FORMAT").read_bytes())["format"] == max(version, 13)
