"""A plug-in that is given as a file imports its neighbours, which hide no other module."""

import importlib.util
import queue
import sys

import pytest

from bench.targets import find_target
from deploy.drivers.user_protocol import protocol_files
from replica.consensus.interface import ConfigurationError
from replica.consensus.registry import find_protocol
from replica.plugin_files import import_file, neighbours_of
from replica.simulation.invariants.registry import create_checker

PROTOCOL = """
from msgspec.structs import replace
from replica.consensus.raft import PROTOCOL as BASE
from my_helper import NAME
PROTOCOL = replace(BASE, name=NAME)
"""


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def test_two_plug_ins_each_get_their_own_helper(tmp_path):
    path_before = list(sys.path)
    for name in ("one", "two"):
        write(tmp_path / name, {"mine.py": PROTOCOL, "my_helper.py": f"NAME = {name!r}"})
    assert [find_protocol(f"{tmp_path}/{name}/mine.py:PROTOCOL").name for name in ("one", "two")] == ["one", "two"]
    assert (sys.path, importlib.util.find_spec("my_helper")) == (path_before, None)


def test_a_neighbour_hides_no_other_module(tmp_path, monkeypatch):
    monkeypatch.delitem(sys.modules, "colorsys", raising=False)
    write(tmp_path, {"mine.py": "import colorsys, queue", "queue.py": "1 / 0", "colorsys.py": "1 / 0"})
    module = import_file(tmp_path / "mine.py")
    assert module.queue is queue
    assert module.colorsys.rgb_to_hsv(0, 0, 0) == (0, 0, 0)
    assert neighbours_of(tmp_path / "mine.py") == []


def test_packages_and_late_imports_find_neighbours(tmp_path):
    files = {
        "mine.py": "import my_parts.inner\ndef late():\n    from my_bare.leaf import LEAF\n    return LEAF",
        "my_parts/__init__.py": "",
        "my_parts/inner.py": "from . import other\nfrom my_base import BASE",
        "my_parts/other.py": "",
        "my_bare/leaf.py": "from my_parts.inner import BASE as LEAF",
        "my_base.py": "BASE = object()",
        "unused.py": "",
    }
    write(tmp_path, files)
    module = import_file(tmp_path / "mine.py")
    assert module.late() is module.my_parts.inner.BASE is import_file(tmp_path / "my_base.py").BASE
    assert [path.name for path in neighbours_of(tmp_path / "mine.py")] == ["my_bare", "my_base.py", "my_parts"]


def test_a_checker_and_a_target_import_their_neighbours(tmp_path):
    checker = "from replica.simulation.invariants.registry import InvariantChecker\nfrom mine import PROTOCOL\n"
    checker += "class Mine(InvariantChecker):\n    spec = PROTOCOL"
    files = {"mine.py": PROTOCOL, "my_helper.py": "NAME = 'x'", "checker.py": checker}
    write(
        tmp_path,
        files
        | {"target.py": "from my_stub import Stub", "my_stub.py": "from bench.targets.stub import StubTarget as Stub"},
    )
    assert create_checker(f"{tmp_path}/checker.py:Mine").spec is find_protocol(f"{tmp_path}/mine.py:PROTOCOL")
    assert find_target(f"{tmp_path}/target.py:Stub").__name__ == "StubTarget"


def test_containers_get_the_neighbours_beside_the_file(tmp_path):
    write(tmp_path, {"mine.py": PROTOCOL, "my_helper.py": "NAME = 'x'", "unused.py": ""})
    copied = protocol_files(f"{tmp_path}/mine.py:PROTOCOL")
    assert sorted(name for name in copied if "/file/" in name) == [
        "/opt/protocol/file/mine.py",
        "/opt/protocol/file/my_helper.py",
    ]


def test_an_editors_lock_file_is_no_module(tmp_path):
    write(tmp_path, {"mine.py": "import my_parts", "my_parts/__init__.py": ""})
    (tmp_path / "my_parts/.#__init__.py").symlink_to("user@host.1")
    assert neighbours_of(tmp_path / "mine.py") == [tmp_path / "my_parts"]


def test_what_is_missing_is_named(tmp_path):
    with pytest.raises(ConfigurationError, match="could not be read"):
        find_protocol(f"{tmp_path}/mine.py:PROTOCOL")
    write(tmp_path, {"mine.py": PROTOCOL})
    with pytest.raises(ModuleNotFoundError, match="'my_helper'"):
        find_protocol(f"{tmp_path}/mine.py:PROTOCOL")
