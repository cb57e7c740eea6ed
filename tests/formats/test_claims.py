"""Claims and retired paths, as they were first written, keep their meaning."""

from pathlib import Path

import msgspec
import pytest

from synod.filestore.errors import ContentError
from synod.metadata.objects.claimant import Inheritance
from synod.metadata.storage.claims import ClaimDirectory
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.storage.keys import Keys

SAMPLE = msgspec.json.decode((Path(__file__).parent / "metadata/claims-1.json").read_bytes())


def test_a_claim_is_read_and_one_of_a_later_format_stops_removals(tmp_path):
    (path := tmp_path / SAMPLE["claim path"]).parent.mkdir(parents=True)
    path.write_text(SAMPLE["claim"])
    directory = ClaimDirectory(f"{tmp_path}/", SAMPLE["original"], None)
    (claim,) = directory.read()
    assert (claim.store, claim.time_ms, claim.where) == (SAMPLE["copy"], 1799400000000, "production+c7e2690f502c")
    path.write_text('{"format":2}')
    with pytest.raises(ContentError, match="upgrade Synod"):
        directory.read()


def test_a_copys_record_of_its_roots_is_found_and_read():
    assert Keys("md/").inheritance.decode() == SAMPLE["inheritance key"]
    record = msgspec.msgpack.decode(bytes.fromhex(SAMPLE["inheritance"]), type=Inheritance)
    assert (record.format, record.store, record.claimed) == (1, SAMPLE["copy"], ["s3://models/team/"])


def test_a_retired_path_keeps_its_key():
    assert Keys("md/").retirement(parse_path(SAMPLE["retired uri"])).decode() == SAMPLE["retirement key"]
