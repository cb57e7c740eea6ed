"""Entry point of `synod serve`: runs a replica, handles signals, prints readiness lines and sets the exit status."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from replica.node.config import NodeConfig
from replica.node.config.memory import is_tight
from replica.node.errors import NodeFailure
from replica.node.process.preflight import warn_of_default_listeners, warn_of_shared_file_system
from replica.node.replica import GatewayFactory, Replica
from replica.node.telemetry.logs import configure_standard_logging, make_logger
from replica.storage.log.writer import SWITCH_INTERVAL_S
from replica.system.platforms import keep_freed_memory, raise_open_files_limit
from replica.text.addresses import join_address, split_address, split_list
from replica.text.output import printable

from .console import supervise_console
from .cycles import collect_periodically, configure_collector
from .marker_task import create_in_background
from .output import run_with_queued_output
from .reloading import reload, warn_of_readable_secrets

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


def run(config: NodeConfig, reread: Callable[[], NodeConfig], make_gateway: GatewayFactory) -> int:
    """Run a replica until it is signalled or fails, and return the exit status. SIGHUP calls ``reread``."""
    # Each client and each data file needs a descriptor.
    raise_open_files_limit()
    configure_collector()
    keep_freed_memory(sparingly=is_tight())
    sys.setswitchinterval(SWITCH_INTERVAL_S)

    def serve() -> int:
        with asyncio.Runner(loop_factory=_loop_factory()) as runner:
            return runner.run(_serve(config, reread, make_gateway))

    return run_with_queued_output(serve)


def _loop_factory() -> type[asyncio.AbstractEventLoop] | None:
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.Loop


async def _serve(config: NodeConfig, reread: Callable[[], NodeConfig], make_gateway: GatewayFactory) -> int:
    configure_standard_logging(config.log)
    logger = make_logger(config.log, cluster=config.cluster, replica=config.replica)
    stop_requested = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, stop_requested.set)
    warn_of_readable_secrets(config.security, logger)
    warn_of_shared_file_system(Path(config.data), logger)
    warn_of_default_listeners(config, logger)
    try:
        replica = Replica(config, logger, make_gateway)
        loop.add_signal_handler(signal.SIGHUP, reload, replica, reread)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])  # `synod serve` has held it back until now
        await replica.start()
    except NodeFailure as failure:
        return _report_failure(failure, config)
    _announce(replica)
    waiting: list[asyncio.Future[Any]] = [
        asyncio.ensure_future(stop_requested.wait()),
        replica.failed,
        asyncio.ensure_future(_announce_ready(replica)),
        asyncio.ensure_future(collect_periodically()),
        asyncio.ensure_future(create_in_background(config, logger.warning)),
    ]
    if config.console.listen:
        waiting.append(asyncio.ensure_future(supervise_console(config, replica.client_port, logger)))
    while not stop_requested.is_set() and not replica.failed.done():
        _, pending = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        waiting = list(pending)
    logger.info("stopping", asked=stop_requested.is_set())
    try:
        await replica.stop()
    except NodeFailure as failure:
        return _report_failure(failure, config)
    for future in waiting:
        if isinstance(future, asyncio.Task):
            future.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await future
    if replica.failed.done():
        return _report_failure(replica.failed.result(), config)
    logger.info("stopped")
    return 0


def _announce(replica: Replica) -> None:
    config = replica.config
    if not config.log.announce:
        return
    words = [
        f"listening replica={config.replica} cluster={config.cluster}",
        f"client={_with_port(config.listen.client, replica.client_port)}",
        f"peer={_with_port(config.listen.peer, replica.links.transport.port)}",
    ]
    if replica.metrics_server is not None:
        words.append(f"metrics={_with_port(config.listen.metrics, replica.metrics_server.port)}")
    _print_line(" ".join(words))


async def _announce_ready(replica: Replica) -> None:
    await asyncio.shield(replica.housekeeper.first_ready)
    if replica.config.log.announce:
        _print_line(f"ready replica={replica.config.replica}")


def _with_port(addresses: str, port: int) -> str:
    """Return the first of a listener's addresses, with the port to which it is bound."""
    host, _ = split_address(split_list(addresses)[0])
    return join_address(host, port)


def _print_line(line: str) -> None:
    """Print and flush one line on standard output. A closed pipe is ignored."""
    with contextlib.suppress(BrokenPipeError):
        click.echo(printable(line))
        sys.stdout.flush()


def _report_failure(failure: NodeFailure, config: NodeConfig) -> int:
    if config.log.format == "json":
        log = make_logger(config.log, cluster=config.cluster, replica=config.replica)
        log.error("fatal error", problem=str(failure), exit_status=failure.exit_status)
    else:
        click.echo(printable(f"Error: {failure}"), err=True)
    return failure.exit_status
