"""Tests of `synod protocol --lines`, which reports each protocol's code size and shared modules."""

import json

import pytest
from click.testing import CliRunner

from synod.cli.protocol import protocol
from synod.cli.protocol_sizes import parts_of

PROTOCOL = '''"""What it is.

Several lines of it.
"""

from .options import Options
from replica.consensus.shared import Log  # a comment


class Mine(Log):
    """One replica."""

    field = 1
    """What it is for."""

    def step(
        self,
    ) -> int:
        return 1
'''


def test_only_code_lines_are_counted_and_shared_parts_list_their_users(tmp_path):
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/__init__.py").write_text(PROTOCOL)
    (tmp_path / "mine/options.py").write_text("from .. import shared\nfrom ..other import x\n")
    (tmp_path / "mine/planted.py").write_text("x = 1\n" * 100)
    (tmp_path / "shared.py").write_text("from .interface import Log\n")
    (tmp_path / "other.py").write_text("x = 1\n")
    (tmp_path / "interface.py").write_text("")
    parts = {part.name: part for part in parts_of(tmp_path, {"mine": "replica.consensus.mine:M"})}
    mine, other, shared = parts["mine"], parts["other"], parts["shared"]
    assert (mine.protocols, mine.lines, mine.uses) == (["mine"], 10, {"shared", "other"})
    assert (other.protocols, other.used_by) == ([], ["mine"])
    assert (shared.lines, shared.uses, shared.used_by) == (1, set(), ["mine"])


@pytest.mark.heavy
def test_the_listing_names_every_protocol_and_its_dependencies():
    output = CliRunner().invoke(protocol, ["--lines"], catch_exceptions=False).output
    assert "vpaxos                     placement, wpaxos" in output
    parts = json.loads(CliRunner().invoke(protocol, ["--lines", "--json"], catch_exceptions=False).output)
    assert next(part["used_by"] for part in parts if part["name"] == "placement") == ["vpaxos", "wankeeper"]
    refused = CliRunner().invoke(protocol, ["multipaxos", "--lines"])
    assert "leave out NAME" in refused.output
