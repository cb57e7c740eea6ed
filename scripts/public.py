"""What programs and people may rely on: names, signatures, commands, flags, and fields of files and on the wire.

``python scripts/public.py FILE`` writes the list of this version. ``tests/unit/test_promises.py`` holds each later one
to that which was released: what was there still is, and takes what it took. Public is what a package's ``__init__``
offers, a documented ``python -m`` line, a command of the program, an entry point, a field of a contract, and a field of
a file that people write.
"""

import argparse
import ast
import importlib
import importlib.util
import inspect
import json
import pkgutil
import re
import runpy
import sys
import tomllib
import warnings
from collections.abc import Iterable
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import patch

import click
import msgspec

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("synod", "replica", "bench", "deploy")

FILES = {
    "configuration of a replica": "replica.node.config:NodeConfig",
    "suite": "bench.suites.config:Suite",
    "workload": "bench.workloads.config:Workload",
}
"""What people write, and the struct that it is read into."""

RUN = re.compile(r"python3? -m ((?:synod|replica|bench|deploy)(?:\.[a-z_0-9]+)+)")

IMPORT = re.compile(
    r"^\s*(?:>>> )?from ((?:synod|replica|bench|deploy)[\w.]*) import (?:\(([^)]*)\)|([\w, ]+))", re.MULTILINE
)

Listing = dict[str, Any]


def parameters(function: Any) -> list[list[Any]] | None:
    """Name, kind, and whether it may be left out; None where that cannot be told."""
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return None
    return [
        [each.name, each.kind.name, each.default is not inspect.Parameter.empty]
        for each in signature.parameters.values()
    ]


def described(value: Any) -> Listing:
    """A public object: how it is called, and the public members of a class."""
    if inspect.isclass(value):
        members = {}
        for name in dir(value):
            if name.startswith("_"):
                continue
            member = inspect.getattr_static(value, name)
            function = member.__func__ if isinstance(member, classmethod | staticmethod) else member
            members[name] = parameters(function) if callable(function) else None
        return {"is": "class", "call": parameters(value), "members": members}
    return {"is": "function", "call": parameters(value)} if callable(value) else {"is": "value"}


def offered(module: ModuleType) -> list[str]:
    """What a package's ``__init__`` offers."""
    if hasattr(module, "__all__"):
        return sorted(module.__all__)
    return sorted(
        name
        for name, value in vars(module).items()
        if not name.startswith("_")
        and not inspect.ismodule(value)
        and getattr(value, "__module__", "").split(".")[0] in PACKAGES
    )


def names() -> Listing:
    """By package, what it offers."""
    found: Listing = {}
    for root in PACKAGES:
        packages = [root, *(each.name for each in pkgutil.walk_packages([str(ROOT / root)], f"{root}.") if each.ispkg)]
        for package in packages:
            if ".v1" in package:
                continue
            module = importlib.import_module(package)
            found[package] = {name: described(getattr(module, name)) for name in offered(module)}
    return found


def commands(command: click.Command, path: str = "synod") -> Listing:
    """By command line, the options and arguments."""
    context = click.Context(command)
    given = {
        str(each.name): {
            "flags": sorted([*each.opts, *each.secondary_opts]) if isinstance(each, click.Option) else [],
            "required": each.required,
            "many": each.multiple or each.nargs != 1,
            "choices": [str(one) for one in getattr(each.type, "choices", ())],
        }
        for each in command.params
        if not getattr(each, "hidden", False)
    }
    found: Listing = {path: given}
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            if inner is not None:
                found |= commands(inner, f"{path} {name}")
    return found


def contracts() -> Listing:
    """By message and service of the contracts, fields with their numbers and types, and methods."""
    from google.protobuf.descriptor import FileDescriptor

    found: Listing = {}
    for path in sorted((ROOT / "replica/wire/v1").glob("*_pb2.py")):
        module = importlib.import_module(f"replica.wire.v1.{path.stem}")
        descriptor: FileDescriptor = module.DESCRIPTOR
        for name, message in descriptor.message_types_by_name.items():
            found[f"{descriptor.package}.{name}"] = {each.name: [each.number, each.type] for each in message.fields}
        for name, service in descriptor.services_by_name.items():
            found[f"{descriptor.package}.{name}"] = {
                each.name: [each.input_type.name, each.output_type.name] for each in service.methods
            }
    return found


def pages() -> list[str]:
    """The text of every page."""
    found = (
        path for path in ROOT.rglob("*.md") if not any(name.startswith(".") for name in path.relative_to(ROOT).parts)
    )
    return [path.read_text(encoding="utf-8") for path in found]


def shown() -> list[str]:
    """What the examples of a page import, as ``MODULE:NAME``."""
    return sorted(
        {
            f"{module}:{name.split()[0]}"
            for page in pages()
            for module, several, some in IMPORT.findall(page)
            for name in (several or some).split(",")
            if name.strip()
        }
    )


def documented() -> list[str]:
    """The modules that a page tells to run, and the programs whose own text does."""
    found = {module for page in pages() for module in RUN.findall(page)}
    for path in (file for root in PACKAGES for file in (ROOT / root).rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if "argparse" in source:
            told = RUN.findall(ast.get_docstring(ast.parse(source)) or "")
            found |= {module for module in told if module.rpartition(".")[2] in {path.stem, path.parent.name}}
    return sorted(found)


class _Asked(Exception):
    """A program is about to read its command line."""


def _taken(parser: argparse.ArgumentParser, path: str) -> Listing:
    given: Listing = {}
    found: Listing = {path: given}
    for each in parser._actions:
        if isinstance(each, argparse._SubParsersAction):
            for name, inner in each.choices.items():
                found |= _taken(inner, f"{path} {name}")
        else:
            given[each.dest] = {
                "flags": sorted(each.option_strings),
                "required": each.required and each.nargs not in {"?", "*"},
                "many": each.nargs in {"*", "+"},
                "choices": [str(one) for one in each.choices or ()],
            }
    return found


def taken_by(module: str) -> Listing:
    """By command line of ``python -m MODULE``, its options and arguments; nothing where the module has no parser."""
    spec = importlib.util.find_spec(module)
    if spec is None or not spec.origin:
        return {}
    source = Path(spec.origin)
    source = source.with_name("__main__.py") if source.name == "__init__.py" else source
    if "argparse" not in source.read_text(encoding="utf-8"):
        return {}

    def stop(parser: argparse.ArgumentParser, *_: object) -> None:
        raise _Asked(parser)

    with (
        patch.object(argparse.ArgumentParser, "parse_args", stop),
        patch.object(sys, "argv", [module]),
        warnings.catch_warnings(action="ignore"),  # that it has been imported already
    ):
        try:
            runpy.run_module(module, run_name="__main__", alter_sys=False)
        except _Asked as asked:
            return _taken(asked.args[0], f"python -m {module}")
    return {}


def fields(kind: Any, prefix: str = "") -> Listing:
    """By path, the fields of what people write, and whether each may be left out."""
    found: Listing = {}
    for each in msgspec.structs.fields(kind):
        found[prefix + each.name] = not each.required
        for inner in (each.type, *getattr(each.type, "__args__", ())):
            if isinstance(inner, type) and issubclass(inner, msgspec.Struct):
                found |= fields(inner, f"{prefix}{each.name}.")
    return found


def files() -> Listing:
    """By kind of file, its fields."""
    found = {}
    for name, place in FILES.items():
        module, _, struct = place.partition(":")
        found[name] = fields(getattr(importlib.import_module(module), struct))
    return found


def listing(modules: Iterable[str]) -> Listing:
    """Everything public in this checkout; of programs, what these ``modules`` take."""
    from replica.cli import main

    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    return {
        "names": names(),
        "commands": commands(main),
        "programs": {line: given for module in modules for line, given in taken_by(module).items()},
        "files": files(),
        "contracts": contracts(),
        "entry points": {group: sorted(entries) for group, entries in project["entry-points"].items()},
        "extras": sorted(project["optional-dependencies"]),
        "modules to run": sorted(modules),
        "imports shown": shown(),
    }


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(
        json.dumps(listing(documented()), separators=(",", ":"), sort_keys=True) + "\n", encoding="utf-8"
    )
