"""Tests of the parser of ``HOST:PORT``."""

import random

import pytest

from replica.client import InvalidArgument
from replica.client.transport.grpc import parse_endpoints
from replica.text.addresses import host_of, join_address, split_address


@pytest.mark.parametrize(
    ("address", "parts"),
    [
        ("db_1.example:0", ("db_1.example", 0)),
        ("bücher.example:65535", ("bücher.example", 65535)),
        ("127.0.0.1:80", ("127.0.0.1", 80)),
        ("[::]:80", ("::", 80)),
        ("[fe80::1%eth0]:80", ("fe80::1%eth0", 80)),
    ],
)
def test_an_address_is_split_and_joined_again(address, parts):
    assert split_address(address) == parts
    assert join_address(*parts) == address


@pytest.mark.parametrize(
    "address",
    [
        "a:",
        ":1",
        "a:65536",
        "a:-1",
        "a:+1",
        "a:1_0",
        "a:\u0668",
        "a:²",
        "a b:1",
        "[]:1",
        "[::1:1",
        "u@a:1",
        "http://a:1",
    ],
)
def test_a_malformed_address_is_refused(address):
    with pytest.raises(ValueError, match=r"is not HOST:PORT$"):
        split_address(address, default_port=1)
    with pytest.raises(InvalidArgument):
        parse_endpoints(address)
    assert host_of(address) == ""


def test_the_caller_decides_about_a_missing_port_and_port_zero():
    assert split_address("[::1]", default_port=7) == ("::1", 7)
    assert host_of("LocalHost") == "localhost"
    for address in ("a", "a:0"):
        with pytest.raises(ValueError, match="HOST:PORT"):
            split_address(address, port_min=1)


def test_a_name_may_stand_in_brackets():
    """Templates that must suit IPv6 write ``[$HOST]:PORT``, and clusters have stored such addresses."""
    assert split_address("[localhost]:80") == ("localhost", 80)


def test_missing_brackets_are_pointed_out():
    with pytest.raises(ValueError, match=r"\[ADDRESS\]:PORT"):
        split_address("::1:80")


def test_random_text_is_refused_or_survives_a_round_trip():
    draw = random.Random(1)
    pieces = ["[", "]", ":", "::1", "[::1]", ":80", "a", "%", "9", ".", " ", "\n", "\0", "é"]
    texts = ("".join(draw.choices(pieces, k=draw.randrange(6))) for _ in range(5000))
    accepted = [split_address(text, default_port=0) for text in texts if host_of(text)]
    assert len(accepted) > 100
    assert [split_address(join_address(*parts)) for parts in accepted] == accepted
