"""All that a run replaces in Synod itself, and the capture of its logs."""

import hashlib
import importlib
import logging
import sys
import traceback
from functools import partial
from types import SimpleNamespace

import structlog

from replica.client import ranges
from replica.client.transport import grpc
from replica.consensus.registry import find_protocol
from replica.node import startup
from replica.node.clients import watches
from replica.storage import recovery
from replica.storage.disk import boot
from replica.storage.verify_worker import scan_environment
from replica.system import cgroups
from replica.transport import timers

from .plan import PROTOCOLS
from .world.scheduler import SCHEDULER
from .world.stdlib import hash_in_order

WAL_BYTES = 1 << 20
PAGE_KEYS = 2
WATCH_PAGE_WRITES = 16
"""All are small, so that a short run wraps around the WAL, reads ranges in pages, and sends revisions in fragments."""

LAZY_MODULES = (
    "replica.gateways.etcd.gateway",
    "synod.metadata.api.fluent",
    "replica.client.transport.admin",
    "replica.wire.v1.peer_pb2_grpc",
)
STATEFUL_PACKAGES = tuple(f"replica.{name}." for name in ("client", "gateways", "node", "rpc", "transport"))


def install():
    for name in LAZY_MODULES:  # before the fork, or each run would import them
        importlib.import_module(name)
    for name in PROTOCOLS:
        find_protocol(name)
    recovery.verify_in_child = lambda path, **options: scan_environment(str(path), **options)
    timers.sys = SimpleNamespace(platform="without timerfd")
    boot.BOOT_ID = SimpleNamespace(read_text=lambda **_: f"boot-{SCHEDULER.process.machine.boots}")
    startup.open_storage = partial(startup.open_storage, log_wal_bytes=WAL_BYTES)
    cgroups.memory_limit = lambda: None
    ranges.PAGE_KEYS = PAGE_KEYS
    watches.PAGE_WRITES_MAX = watches.LIVE_PAGE_WRITES = WATCH_PAGE_WRITES
    grpc.is_loopback = lambda _: True  # so that the client sends passwords without TLS
    hashlib.scrypt = lambda password, *, salt, **_: hashlib.sha256(salt + password).digest()
    for name, module in list(sys.modules.items()):
        if name.startswith(STATEFUL_PACKAGES):
            for value in vars(module).values():
                if isinstance(value, type) and value.__module__ == name and value.__hash__ is object.__hash__:
                    hash_in_order(value)
    logging.getLogger().addHandler(_LogHandler())


def make_replica_logger():
    return structlog.wrap_logger(None, [_log_event]).bind()


def _log_event(_logger, level, event):
    if error := event.get("exc_info"):
        trace = traceback.format_exception(error if isinstance(error, BaseException) else sys.exception())
        SCHEDULER.fail("exception", f"{event['event']}\n{''.join(trace)}")
    elif SCHEDULER.verbose:
        SCHEDULER.log(" ".join([f"{level}: {event.pop('event')}", *(f"{k}={v}" for k, v in event.items())]))
    raise structlog.DropEvent


class _LogHandler(logging.Handler):
    def emit(self, record):
        if record.levelno >= logging.ERROR:
            SCHEDULER.fail("exception", self.format(record))
        else:
            SCHEDULER.log(record.getMessage())
