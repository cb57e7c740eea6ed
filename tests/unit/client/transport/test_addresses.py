"""Tests of seed endpoints and endpoint files."""

import os
import random
from pathlib import Path

import pytest

from replica.client.errors import InvalidArgument
from replica.client.transport.addresses import FILE_BYTES_MAX, Addresses
from replica.client.transport.discovery import ClusterView, Discovery
from replica.client.transport.grpc import parse_endpoints


def test_a_file_of_endpoints_is_read_again_when_it_changes(tmp_path: Path) -> None:
    file = tmp_path / "endpoints"
    file.write_text("a:1, b:2  # the old ones\n\nc\n")
    addresses = Addresses(f"@{file}", parse_endpoints)
    assert addresses.now() == ("a:1", "b:2", "c:7001")
    file.write_text("d:4\n")
    assert addresses.now() == ("d:4",)


@pytest.mark.parametrize("content", [None, b"", b"# empty\n", b"\xff\xfe", b"a:1 b:x", b"a:1\n" * FILE_BYTES_MAX])
def test_an_invalid_file_is_rejected_at_first_and_ignored_later(tmp_path: Path, content: bytes | None) -> None:
    file = tmp_path / "endpoints"
    file.write_text("a:1")
    addresses = Addresses(f"@{file}", parse_endpoints)
    file.unlink()
    if content is not None:
        file.write_bytes(content)
    assert addresses.now() == ("a:1",)
    with pytest.raises(InvalidArgument, match=str(file)):
        Addresses(f"@{file}", parse_endpoints)


def test_learned_endpoints_survive_a_change_of_seeds() -> None:
    found = Discovery(["a", "b"], random.Random(1))
    found.learn(["b", "c"])
    found.update_seeds(["b", "a"])
    assert list(found.known) == ["a", "b", "c"]
    found.update_seeds(["d"])
    assert list(found.known) == ["d", "b", "c"]


@pytest.mark.skipif(os.geteuid() == 0, reason="root may read everything")
def test_an_unreadable_file_is_named_in_the_error(tmp_path: Path) -> None:
    file = tmp_path / "endpoints"
    file.write_text("a:1")
    file.chmod(0)
    with pytest.raises(InvalidArgument, match="cannot be read"):
        Addresses(f"@{file}", parse_endpoints)


def test_connections_of_one_client_share_the_member_list() -> None:
    view = ClusterView()
    one, other = (Discovery(["a"], random.Random(1), view) for _ in range(2))
    one.learn(["b"])
    assert [other.next()[0] for _ in range(2)] == ["a", "b"]


def test_a_file_without_endpoints_is_refused_with_advice_once(tmp_path: Path) -> None:
    file = tmp_path / "endpoints"
    file.touch()
    with pytest.raises(InvalidArgument) as caught:
        Addresses(f"@{file}", parse_endpoints)
    assert str(caught.value).count("it had no effect") == 1
