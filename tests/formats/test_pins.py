"""A store with protected aliases of format 1 keeps opening, and a later format is refused."""

import json
from pathlib import Path

import msgspec
import pytest

from replica.client import connect
from synod.metadata import Metadata, WrongLayout

SAMPLE = Path(__file__).parent / "metadata/pins-1.json"
"""The protected keys, in hexadecimal, after ``net@production`` has moved from version 1 to 2."""


def test_pins_of_format_1_resolve():
    with connect("memory:") as store:
        for key, value in json.loads(SAMPLE.read_text()).items():
            store.put(key, bytes.fromhex(value))
        md = Metadata(store)
        (pin,) = md.protection().pins
        assert (pin.move.before_name, md.resolve("net@production").name) == ("net@1", "net@2")
        assert md.resolve("net@2").digest == pin.digest != md.resolve("net@1").digest
        store.put(".synod-protected/md/policy", msgspec.msgpack.encode({"format": 2}))
        with pytest.raises(WrongLayout, match="format 2"):
            md.resolve("net@production")
