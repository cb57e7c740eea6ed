"""A replica as a process of its own: signals, the two lines for scripts, and the exit status."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import signal
import sys
from collections.abc import Callable
from typing import Any, Final

import click

from replica.node.config import NodeConfig, split_address
from replica.node.errors import NodeFailure
from replica.node.replica import Replica
from replica.node.telemetry.logs import configure_standard_logging, make_logger
from replica.node.telemetry.resources import raise_open_file_limit
from replica.output import printable
from replica.platforms import keep_freed_memory
from replica.storage.log.writer import SWITCH_INTERVAL_S

from .console import keep_console
from .reloading import reload, warn_of_readable_secrets

__all__ = ["run"]

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)

GC_THRESHOLD: Final = 50_000
"""Objects allocated between two collections: frames and commands come by the thousand and hold no cycles."""


def run(config: NodeConfig, reread: Callable[[], NodeConfig] | None = None) -> int:
    """Run the replica until it is told to stop or cannot go on; return the exit status.

    ``reread`` gives the configuration as it is now, for a replica that is told to read it again (SIGHUP).
    """
    raise_open_file_limit()
    # What was made by importing lives as long as the process: no collection needs to look at it again.
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 100)
    keep_freed_memory()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        return runner.run(_serve(config, reread or (lambda: config)))


def _loop_factory() -> type[asyncio.AbstractEventLoop] | None:
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.Loop


async def _serve(config: NodeConfig, reread: Callable[[], NodeConfig]) -> int:
    configure_standard_logging(config.log)
    logger = make_logger(config.log, cluster=config.cluster, replica=config.replica)
    told = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, told.set)
    warn_of_readable_secrets(config.security, logger)
    replica = Replica(config, logger)
    loop.add_signal_handler(signal.SIGHUP, reload, replica, reread)
    try:
        await replica.start()
    except NodeFailure as failure:
        return _give_up(failure, config)
    _announce(replica)
    waiting: list[asyncio.Future[Any]] = [
        asyncio.ensure_future(told.wait()),
        replica.failed,
        asyncio.ensure_future(_announce_ready(replica)),
    ]
    if config.console.listen:
        waiting.append(asyncio.ensure_future(keep_console(config, replica.client_port, logger)))
    while not told.is_set() and not replica.failed.done():
        _, pending = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        waiting = list(pending)
    logger.info("stopping", asked=told.is_set())
    try:
        await replica.stop()
    except NodeFailure as failure:
        return _give_up(failure, config)
    for future in waiting:
        if isinstance(future, asyncio.Task):
            future.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await future
    if replica.failed.done():
        return _give_up(replica.failed.result(), config)
    logger.info("stopped")
    return 0


def _announce(replica: Replica) -> None:
    config = replica.config
    if not config.log.announce:
        return
    host, _ = split_address(config.listen.client)
    peer_host, _ = split_address(config.listen.peer)
    words = [
        f"listening replica={config.replica}",
        f"cluster={config.cluster}",
        f"client={_address(host, replica.client_port)}",
        f"peer={_address(peer_host, replica.transport.port)}",
    ]
    if replica.exposition is not None:
        metrics_host, _ = split_address(config.listen.metrics)
        words.append(f"metrics={_address(metrics_host, replica.exposition.port)}")
    _say(" ".join(words))


async def _announce_ready(replica: Replica) -> None:
    await asyncio.shield(replica.was_ready)
    if not replica.config.log.announce:
        return
    _say(f"ready replica={replica.config.replica}")


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _say(line: str) -> None:
    """One line on standard output, at once; a script that has closed its end does not end the replica."""
    with contextlib.suppress(BrokenPipeError):
        click.echo(printable(line))
        sys.stdout.flush()


def _give_up(failure: NodeFailure, config: NodeConfig) -> int:
    if config.log.format == "json":
        log = make_logger(config.log, cluster=config.cluster, replica=config.replica)
        log.error("stopped by itself", problem=str(failure), exit_status=failure.exit_status)
    else:
        click.echo(printable(f"Error: {failure}"), err=True)
    return failure.exit_status
