"""Generates the reference pages from the code.

A page asks for a section with a line such as ``<!-- generate: fields replica.node.config:NodeConfig -->``. The first
word names a function in `GENERATORS`, and the others are its arguments.

If the line ``<!-- /generate -->`` follows, the text between the two is committed, so that it can be read in a clone.
This script rewrites that text, or with ``--check`` fails if it is outdated. As a hook of MkDocs, it expands the others.
"""

import ast
import enum
import inspect
import json
import pkgutil
import re
import sys
import textwrap
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import click
import msgspec

from bench.model.papers import OperationCosts, declarations
from replica.consensus.options import LogOptions
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.gateways.etcd.metrics import EtcdMetrics
from replica.node.telemetry.catalog import metric_catalog
from synod.cli import main

DIRECTIVE = re.compile(r"^<!-- generate: (\w+) ?(.*?) -->$", re.MULTILINE)
COMMITTED = re.compile(rf"{DIRECTIVE.pattern}\n((?:(?!<!-- generate:).*\n)*?)<!-- /generate -->$", re.MULTILINE)
NAMED_FENCE = re.compile(r"^(```\w+) (\S.*)$", re.MULTILINE)


def on_config(config: Any) -> None:
    """Derive heading anchors as GitHub does, so that links work there and on the site."""
    from pymdownx.slugs import slugify

    config.mdx_configs["toc"]["slugify"] = slugify(case="lower")


def on_page_markdown(markdown: str, **_: Any) -> str:
    """Expand the directives of one page, and show the file name after a code block's language as its title."""
    markdown = NAMED_FENCE.sub(r'\1 title="\2"', COMMITTED.sub(r"\3", markdown))
    placed_by_hand = set(re.findall(r"^::: .*\n", markdown, re.MULTILINE))

    def expand(directive: re.Match[str]) -> str:
        parts = GENERATORS[directive[1]](*directive[2].split())
        return "\n".join(part for part in parts if part not in placed_by_hand)

    return DIRECTIVE.sub(expand, markdown)


def api(package: str, *skipped: str) -> Iterator[str]:
    """List what a package exports for mkdocstrings, leaving out aliases and what the ``skipped`` packages export."""
    module = pkgutil.resolve_name(package)
    others = [pkgutil.resolve_name(name) for name in skipped]
    seen = [getattr(other, name) for other in others for name in other.__all__]
    for name in module.__all__:
        value = getattr(module, name)
        if not name.startswith("_") and not (callable(value) and any(value is other for other in seen)):
            seen.append(value)
            yield f"::: {package}.{name}\n"


def commands(command: click.Command = main, parent: click.Context | None = None, name: str = "synod") -> Iterator[str]:
    """Insert the help of a command and of all its subcommands."""
    context = click.Context(command, parent, name, terminal_width=84, help_option_names=["-h", "--help"])
    yield f"{'#' * max(2, len(context.command_path.split()))} {context.command_path}\n"
    yield f"```text\n{command.get_help(context)}\n```\n"
    for child in command.list_commands(context) if isinstance(command, click.Group) else ():
        if not (subcommand := command.get_command(context, child)).hidden:
            yield from commands(subcommand, context, child)


def doc(target: str) -> Iterator[str]:
    """Insert a docstring as Markdown."""
    yield _markdown(pkgutil.resolve_name(target))


def fields(target: str) -> Iterator[str]:
    """Tabulate the fields of a file format, one table for each TOML table."""
    yield from _tables(pkgutil.resolve_name(target), "", {})


def protocols() -> Iterator[str]:
    """Describe each built-in protocol by its package's docstring and its options."""
    described: dict[str, str] = {}
    yield "## Options of a log\n"
    yield "The protocols that replicate a log share these options. The default durations suit one machine or a LAN.\n"
    yield "\n".join([FIELDS_HEADER, *_rows(LogOptions), ""])
    for name in sorted(BUILT_IN):
        spec = find_protocol(name)
        package = PROTOCOL_PACKAGES.get(name, name)
        yield f"## {name}\n"
        if package == name:
            yield doc_of_package(name)
        else:
            yield f"{spec.summary[0].upper()}{spec.summary[1:]}. See [{package}](#{package}).\n"
        if rows := "\n".join(_rows(spec.options)):
            same = described.setdefault(rows, name)
            yield _options(spec.options) if same == name else f"Options: as for [{same}](#{same}).\n"


def _options(struct: type[msgspec.Struct]) -> str:
    """Tabulate a protocol's options. If it has most of those of a log, refer to them instead of repeating them."""
    own, shared = ({row.split()[1]: row for row in _rows(each)} for each in (struct, LogOptions))
    rows = [row for name, row in own.items() if shared.get(name) != row]
    if 2 * (len(own) - len(rows)) < len(shared):
        return "\n".join(["Options:\n", FIELDS_HEADER, *own.values(), ""])
    text = "Options: [those of a log](#options-of-a-log)"
    if lacking := [name for name in shared if name not in own]:
        text += f" except {', '.join(lacking)}"
    return "\n".join([f"{text}, and these:\n", FIELDS_HEADER, *rows, ""]) if rows else f"{text}.\n"


def papers() -> Iterator[str]:
    """Tabulate the built-in protocols' costs beside their papers', and list the deviations."""
    yield "| Protocol | Called at | Write | Paper | Read | Paper |\n| --- | --- | --- | --- | --- | --- |"
    for costs in declarations().costs:
        name = " with ".join(f"`{word}`" for word in (costs.protocol, *costs.options))
        yield f"| {name} | {costs.at} | {_cost_cells(costs.write)} | {_cost_cells(costs.read)} |"
    yield "\n| Protocols | Deviation |\n| --- | --- |"
    for deviation in declarations().deviations:
        yield f"| {', '.join(f'`{name}`' for name in deviation.protocols)} | {deviation.text} |"


def _cost_cells(costs: OperationCosts) -> str:
    cells = [
        ", ".join(str(delays) if messages is None else f"{delays} ({messages})" for delays, messages in by_size)
        for by_size in (costs.ours, costs.paper)
    ]
    return " | ".join(cells) + ("" if costs.checked else " †")


def doc_of_package(name: str) -> str:
    """Return the docstring of a protocol's package."""
    return _markdown(pkgutil.resolve_name(f"replica.consensus.{name}"))


def metrics() -> Iterator[str]:
    """Tabulate every metric that a replica exports."""
    yield "| Name | Type | Labels | Meaning |\n| --- | --- | --- | --- |"
    for metric in metric_catalog(EtcdMetrics):
        labels = ", ".join(f"`{label}`" for label in metric.labels)
        yield f"| `{metric.name}` | {metric.type} | {labels} | {_cell(metric.help)} |"


GENERATORS = {function.__name__: function for function in (api, commands, doc, fields, protocols, papers, metrics)}
PROTOCOL_PACKAGES = {"fpaxos": "multipaxos", "craq": "chain"}
FIELDS_HEADER = "| Field | Type | Default | Meaning |\n| --- | --- | --- | --- |"


def _markdown(documented: Any) -> str:
    return inspect.cleandoc(documented.__doc__ or "").replace("::\n", ":\n") + "\n"


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "&#124;")


def _structs_in(annotation: Any) -> list[type[msgspec.Struct]]:
    if inspect.isclass(annotation) and issubclass(annotation, msgspec.Struct):
        return [annotation]
    return [struct for argument in get_args(annotation) for struct in _structs_in(argument)]


def _tables(struct: type[msgspec.Struct], path: str, seen: dict[type, str]) -> Iterator[str]:
    if path:
        yield f"### `{path}`\n"
    if struct in seen:
        yield f"The same fields as `{seen[struct]}`.\n"
        return
    seen[struct] = path
    yield _markdown(struct)
    yield "\n".join([FIELDS_HEADER, *_rows(struct), ""])
    for field in msgspec.structs.fields(struct):
        for inner in _structs_in(field.type):
            yield from _tables(inner, f"{path}.{field.encode_name}".lstrip("."), seen)


def _rows(struct: type[msgspec.Struct]) -> Iterator[str]:
    meanings = {}
    for base in reversed(struct.__mro__[: struct.__mro__.index(msgspec.Struct)]):
        for field, following in pairwise(ast.parse(textwrap.dedent(inspect.getsource(base))).body[0].body):
            if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr):
                meanings[field.target.id] = following.value.value
    for field in msgspec.structs.fields(struct):
        meaning = meanings.get(field.name, "See below." if _structs_in(field.type) else "")
        yield f"| `{field.encode_name}` | {_type(field.type)} | {_default(field)} | {_cell(meaning)} |"


def _type(annotation: Any) -> str:
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Literal:
        return ", ".join(f"`{json.dumps(value)}`" for value in arguments)
    if origin in {tuple, list, frozenset, set}:
        return f"array of {_type(arguments[0])}"
    if origin is dict or annotation is dict:
        return "table"
    if arguments:  # a union, or Annotated
        return " or ".join(dict.fromkeys(filter(None, map(_type, arguments))))
    if inspect.isclass(annotation) and issubclass(annotation, enum.Enum):
        return ", ".join(f"`{json.dumps(member.value)}`" for member in annotation)
    names = {str: "string", int: "integer", float: "number", bool: "boolean"}
    return "table" if _structs_in(annotation) else names.get(annotation, "")


def _default(field: msgspec.structs.FieldInfo) -> str:
    if field.required:
        return "required"
    value = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    if value is None or isinstance(value, msgspec.Struct | msgspec.UnsetType):
        return ""
    encoded = msgspec.json.encode(value, enc_hook=lambda number: number.real)  # a subclass may mark a default
    return f"`{encoded.decode()}`"


def _regenerate(section: re.Match[str]) -> str:
    directive = section[0].partition("\n")[0]
    text = "\n".join(GENERATORS[section[1]](*section[2].split())).strip()
    return f"{directive}\n\n{text}\n\n<!-- /generate -->"


def update_pages(*, check: bool) -> None:
    """Rewrite the committed sections. With ``check``, exit at the first page that this would change."""
    for page in sorted((Path(__file__).parents[1] / "docs").rglob("*.md")):
        text = page.read_text(encoding="utf-8")
        if (current := COMMITTED.sub(_regenerate, text)) == text:
            continue
        if check:
            sys.exit(f"{page} differs from the code that it describes: `make format` rewrites it")
        page.write_text(current, encoding="utf-8")


if __name__ == "__main__":
    update_pages(check="--check" in sys.argv[1:])
