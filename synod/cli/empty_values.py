"""Refusal of an empty value where a command selects what it acts on.

A shell expands an unset variable to nothing. Most options would then take their default, which is another store or
every object: ``--endpoints "$PRODUCTION"`` would mean the default cluster, and ``--model "$NAME"`` all models.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import click

SELECTORS: Final = frozenset(
    {
        "--adopt",
        "--alias",
        "--artifacts",
        "--dataset",
        "--drop-claim",
        "--endpoints",
        "--experiment",
        "--extract",
        "--filter",
        "--from-prefix",
        "--from-team",
        "--if-current",
        "--include",
        "--model",
        "--pattern",
        "--prefix",
        "--run",
        "--snapshot",
        "--survivors",
        "--team",
        "--type",
        "--user",
        "--with-role",
        "--withdraw",
    }
)
"""The options that must not be empty, in any command. Neither may a path, which would be the working directory."""


def refuse_empty_values(context: click.Context, name: str, command: click.Command, words: Sequence[str]) -> None:
    """Raise a usage error if the words after a command's name leave one of the `SELECTORS` or a path empty."""
    if not any(word == "" or word.endswith("=") for word in words):
        return
    context = click.Context(command, context, info_name=name, **command.context_settings)
    while isinstance(command, click.Group):
        if not words or (inner := command.get_command(context, words[0])) is None:
            return
        context = click.Context(inner, context, info_name=words[0], **inner.context_settings)
        command, words = inner, words[1:]
    values, _, given = command.make_parser(context).parse_args(list(words))
    for parameter in given:
        if _may_be_empty(parameter):
            continue
        value = values.get(parameter.name or "")
        if value == "" or (isinstance(value, list | tuple) and "" in value):
            problem = "it is empty, as an unset shell variable would be; nothing was done"
            raise click.BadParameter(problem, context, parameter)


def _may_be_empty(parameter: click.Parameter) -> bool:
    return not isinstance(parameter.type, click.Path) and SELECTORS.isdisjoint(parameter.opts)
