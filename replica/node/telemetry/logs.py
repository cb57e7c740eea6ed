"""Structured logging to standard error, one line per event, as text or JSON."""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import MutableMapping
from types import TracebackType
from typing import Any, Final, TypeAlias

import structlog

from replica.node.config import LogConfig
from replica.text.output import printable, printable_lines

_QUOTED: Final = frozenset(" \t\r\n=\"'")
"""The renderer quotes and escapes a value that contains one of these characters."""

Logger: TypeAlias = Any
"""A structlog logger: ``info("event", key=value)``. It is typed by what it wraps, hence Any."""


def make_logger(config: LogConfig, *, cluster: str, replica: int) -> Logger:
    """Create a replica's logger, without changing the global structlog or logging configuration."""
    return structlog.wrap_logger(
        structlog.PrintLogger(sys.stderr),
        processors=[*_common_steps(), structlog.processors.format_exc_info, *_renderers(config)],
        wrapper_class=structlog.make_filtering_bound_logger(_level(config)),
        cache_logger_on_first_use=True,
    ).bind(cluster=cluster, replica=replica)


def configure_standard_logging(config: LogConfig) -> None:
    """Give the standard library's logging the same format. Only for a dedicated replica process."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[structlog.stdlib.add_logger_name, *_common_steps()],
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                structlog.processors.format_exc_info,
                *_renderers(config),
            ],
        )
    )
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(_level(config))
    # Their debug output has nothing that an operator could act on.
    logging.getLogger("grpc").setLevel(max(_level(config), logging.INFO))
    logging.getLogger("asyncio").setLevel(max(_level(config), logging.INFO))
    logging.captureWarnings(capture=True)
    if config.format == "json":
        sys.excepthook = _log_uncaught
        threading.excepthook = _log_thread


def _log_uncaught(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    logging.getLogger("synod").critical("uncaught exception", exc_info=(kind, error, trace))


def _log_thread(arguments: threading.ExceptHookArgs) -> None:
    if arguments.exc_value is not None:
        _log_uncaught(arguments.exc_type, arguments.exc_value, arguments.exc_traceback)


def _common_steps() -> list[Any]:
    return [structlog.processors.add_log_level, structlog.processors.TimeStamper(fmt="iso", utc=True)]


def _renderers(config: LogConfig) -> list[Any]:
    if config.format == "json":
        return [structlog.processors.JSONRenderer()]
    return [_escape, structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty(), pad_event_to=0, sort_keys=False)]


def _escape(_logger: object, _method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Escape control characters: the log contains text from clients and peers, and is read in terminals."""
    for name, value in event.items():
        if name == "exception":
            event[name] = printable_lines(value)
        elif isinstance(value, str) and (name == "event" or not _QUOTED & set(value)):
            event[name] = printable(value)
    return event


def _level(config: LogConfig) -> int:
    level: int = getattr(logging, config.level.upper())
    return level
