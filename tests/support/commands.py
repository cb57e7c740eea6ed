"""Checks a command line that a manifest or a unit file contains."""

import click

from synod.cli import main


def parse_command(arguments):
    """Parse the arguments of `synod` without running the command. Raises `click.UsageError`."""
    command, rest = main, list(arguments)
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), rest.pop(0))
    command.make_context("synod", rest)
