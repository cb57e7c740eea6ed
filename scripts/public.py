"""List the public surface: names, signatures, commands, flags, routes, metrics, and fields of files and messages.

``python scripts/public.py FILE`` writes the listing of this version. ``tests/repository/test_promises.py`` checks the
code against the last release's listing. Public means: exported by a package and documented, imported or run in the
manual, a command, an entry point, a console route, a metric, or a field of a gRPC contract or a configuration file.
"""

import argparse
import ast
import enum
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
"""Each kind of configuration file, and the struct that it is parsed into."""

RUN = re.compile(r"python3? -m ((?:synod|replica|bench|deploy)(?:\.[a-z_0-9]+)+)(?!\.?\w)")
"""A command that runs a module. A placeholder, as in ``python -m bench.micro.NAME``, does not match."""

IMPORT = re.compile(
    r"^\s*(?:>>> )?from ((?:synod|replica|bench|deploy)[\w.]*) import (?:\(([^)]*)\)|([\w, ]+))", re.MULTILINE
)

Listing = dict[str, Any]


def parameters(function: Any) -> list[list[Any]] | None:
    """Return name, kind and optionality of each parameter, or None if there is no signature."""
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return None
    return [
        [each.name, each.kind.name, each.default is not inspect.Parameter.empty]
        for each in signature.parameters.values()
    ]


def describe(value: Any) -> Listing:
    """Describe a public object: its signature and, for a class, its public members."""
    if inspect.isclass(value):
        members = {}
        for name in dir(value):
            if name.startswith("_"):
                continue
            member = inspect.getattr_static(value, name)
            function = member.__func__ if isinstance(member, classmethod | staticmethod) else member
            members[name] = parameters(function) if callable(function) else None
        call = None if issubclass(value, enum.Enum) else parameters(value)  # differs among Python versions
        return {"is": "class", "call": call, "members": members}
    return {"is": "function", "call": parameters(value)} if callable(value) else {"is": "value"}


def exported_names(module: ModuleType) -> list[str]:
    """Return the names that a package exports."""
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
    """Describe the exported names of each package."""
    found: Listing = {}
    for root in PACKAGES:
        packages = [root, *(each.name for each in pkgutil.walk_packages([str(ROOT / root)], f"{root}.") if each.ispkg)]
        for package in packages:
            if ".v1" in package:
                continue
            module = importlib.import_module(package)
            found[package] = {name: describe(getattr(module, name)) for name in exported_names(module)}
    return found


def documented(exported: Listing, manual: Iterable[str]) -> Listing:
    """Keep those of each package's names that a page shows as code, or lists in a generated reference."""
    text = "\n".join(manual)
    generated = set(re.findall(r"<!-- generate: api ([\w.]+)", text))
    shown = set(re.findall(r"\w+", " ".join(re.findall(r"```.*?```|`[^`\n]+`", text, re.DOTALL))))
    return {
        package: {name: each for name, each in members.items() if package in generated or name in shown}
        for package, members in exported.items()
    }


def commands(command: click.Command, path: str = "synod") -> Listing:
    """List the options and arguments of each command."""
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
    """List the fields of each gRPC message and the methods of each service."""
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
    """Return the text of the README and of the manual, without its pages about internals."""
    found = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    return [path.read_text(encoding="utf-8") for path in found if path.parent.name != "internals"]


def documented_imports() -> list[str]:
    """Return what the manual's examples import, as ``MODULE:NAME``."""
    return sorted(
        {
            f"{module}:{name.split()[0]}"
            for page in pages()
            for module, several, some in IMPORT.findall(page)
            for name in (several or some).split(",")
            if name.strip()
        }
    )


def documented_modules() -> list[str]:
    """Return the modules that a page names in backticks."""
    named = {name for page in pages() for name in re.findall(r"`((?:synod|replica|bench|deploy)(?:\.\w+)+)`", page)}
    return sorted(name for name in named if (ROOT / f"{name.replace('.', '/')}.py").is_file())


def documented_programs() -> list[str]:
    """Return the modules that a page, or their own docstring, says to run with ``python -m``."""
    found = {module for page in pages() for module in RUN.findall(page)}
    for path in (file for root in PACKAGES for file in (ROOT / root).rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if "argparse" in source:
            told = RUN.findall(ast.get_docstring(ast.parse(source)) or "")
            found |= {module for module in told if module.rpartition(".")[2] in {path.stem, path.parent.name}}
    return sorted(found)


class _ParserCaptured(Exception):
    """Stops a program just before it parses its command line, and carries its parser."""


def _parser_options(parser: argparse.ArgumentParser, path: str) -> Listing:
    given: Listing = {}
    found: Listing = {path: given}
    for each in parser._actions:
        if isinstance(each, argparse._SubParsersAction):
            for name, inner in each.choices.items():
                found |= _parser_options(inner, f"{path} {name}")
        else:
            given[each.dest] = {
                "flags": sorted(each.option_strings),
                "required": each.required and each.nargs not in {"?", "*"},
                "many": each.nargs in {"*", "+"},
                "choices": [str(one) for one in each.choices or ()],
            }
    return found


def program_options(module: str) -> Listing:
    """List the options and arguments of ``python -m MODULE``; empty if the module has no parser."""
    spec = importlib.util.find_spec(module)
    if spec is None or not spec.origin:
        return {}
    source = Path(spec.origin)
    source = source.with_name("__main__.py") if source.name == "__init__.py" else source
    if "argparse" not in source.read_text(encoding="utf-8"):
        return {}

    def stop(parser: argparse.ArgumentParser, *_: object) -> None:
        raise _ParserCaptured(parser)

    with (
        patch.object(argparse.ArgumentParser, "parse_args", stop),
        patch.object(sys, "argv", [module]),
        warnings.catch_warnings(action="ignore"),  # runpy warns that the module is imported already
    ):
        try:
            runpy.run_module(spec.name, run_name="__main__", alter_sys=False)
        except _ParserCaptured as captured:
            return _parser_options(captured.args[0], f"python -m {module}")
    return {}


def fields(kind: Any, prefix: str = "") -> Listing:
    """Map the dotted path of each field of a struct to whether it is optional."""
    found: Listing = {}
    for each in msgspec.structs.fields(kind):
        found[prefix + each.name] = not each.required
        for inner in (each.type, *getattr(each.type, "__args__", ())):
            if isinstance(inner, type) and issubclass(inner, msgspec.Struct):
                found |= fields(inner, f"{prefix}{each.name}.")
    return found


def files() -> Listing:
    """List the fields of each kind of configuration file."""
    found = {}
    for name, place in FILES.items():
        module, _, struct = place.partition(":")
        found[name] = fields(getattr(importlib.import_module(module), struct))
    return found


def routes() -> Listing:
    """List the HTTP methods of each route of the console."""
    from synod.console import Settings, create_app

    app = create_app(Settings(endpoints="127.0.0.1:1"))
    return {route.path: sorted(getattr(route, "methods", None) or ()) for route in app.routes}


def metrics() -> list[str]:
    """Return the name of every metric that a replica exports."""
    from replica.gateways.etcd.metrics import EtcdMetrics
    from replica.node.telemetry.catalog import metric_catalog

    return sorted(metric.name for metric in metric_catalog(EtcdMetrics))


def listing(modules: Iterable[str]) -> Listing:
    """List everything public in this checkout, including the options of the programs ``modules``."""
    from synod.cli import main

    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    return {
        "names": documented(names(), pages()),
        "commands": commands(main),
        "programs": {line: given for module in modules for line, given in program_options(module).items()},
        "files": files(),
        "routes": routes(),
        "metrics": metrics(),
        "contracts": contracts(),
        "entry points": {group: sorted(entries) for group, entries in project["entry-points"].items()},
        "extras": sorted(project["optional-dependencies"]),
        "modules to run": sorted(modules),
        "modules named": documented_modules(),
        "imports shown": documented_imports(),
    }


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(
        json.dumps(listing(documented_programs()), separators=(",", ":"), sort_keys=True) + "\n", encoding="utf-8"
    )
