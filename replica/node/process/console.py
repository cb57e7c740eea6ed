"""Supervises the web console (`synod console`) as a child process of a replica.

A separate process keeps page rendering off the replica's event loop. The console's standard input is a pipe from the
replica, so it exits when the replica does, even after a crash. Its output goes to the replica's log.
"""

from __future__ import annotations

import asyncio
import contextlib
import shlex
from typing import Any, Final

from replica.node.config import NodeConfig
from replica.system.children import python_command
from replica.text.addresses import join_address, split_address, split_list

PAUSE_S: Final = 1.0
PAUSE_S_MAX: Final = 300.0
"""Bounds of the exponential backoff between restarts."""

STEADY_S: Final = 60.0
"""The backoff is reset after the console has run this long."""

WILDCARD_HOSTS: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 - compared, not listened on


def console_command(config: NodeConfig, client_port: int) -> list[str]:
    """Return the command line of the console for a replica that serves clients at ``client_port``."""
    host, port = split_address(config.console.listen)
    own, _ = split_address(split_list(config.listen.client)[0])
    if own in WILDCARD_HOSTS:
        own = "localhost"
    endpoint = join_address(own, client_port)
    fixed = ["--endpoints", endpoint, "--host", host, "--port", str(port), "--until-input-ends"]
    return python_command("-m", "synod.cli", "console", *fixed, *shlex.split(config.console.options))


async def supervise_console(config: NodeConfig, client_port: int, logger: Any) -> None:
    """Run the console until cancelled, restarting it whenever it exits."""
    loop = asyncio.get_running_loop()
    pause_s = PAUSE_S
    while True:
        began = loop.time()
        status, last = await _run(console_command(config, client_port), logger)
        if loop.time() - began > STEADY_S:
            pause_s = PAUSE_S
        logger.warning("the console exited", exit_status=status, last_line=last, again_in_s=pause_s)
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, PAUSE_S_MAX)


async def _run(arguments: list[str], logger: Any) -> tuple[int, str]:
    process = await asyncio.create_subprocess_exec(
        *arguments, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    assert process.stdout is not None
    last = ""
    try:
        while line := await _read_line(process.stdout):
            last = line.decode(errors="replace").strip() or last
            logger.info("console", says=last)
        return await process.wait(), last
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
            await process.wait()


async def _read_line(stream: asyncio.StreamReader) -> bytes:
    try:
        return await stream.readline()
    except ValueError:  # the line exceeded the buffer and was discarded
        return b"(a line that is too long for the log)"
