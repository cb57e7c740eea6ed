"""Configuration reload on SIGHUP.

The settings for logging, snapshots, compaction and integrity checks, and the members' addresses, take effect at once.
Certificates and tokens are reloaded separately whenever their files change. All other changes need a restart, and are
named in the log. An invalid file changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import msgspec

from replica.consensus.interface import ConfigurationError
from replica.node.config import NodeConfig, SecurityConfig
from replica.node.replica import Replica
from replica.node.startup import PROTOCOL_REMEDY
from replica.node.telemetry.logs import Logger, configure_standard_logging, make_logger

RELOADED: Final = ("log", "snapshot", "compaction", "integrity", "members")
"""The fields that take effect without a restart."""

STARTUP_ONLY: Final = frozenset({"bootstrap", "bootstrap_marker", "join"})
"""Fields that have no meaning after startup."""

OTHERS_MAY_READ: Final = 0o077


def reload(replica: Replica, read: Callable[[], NodeConfig]) -> None:
    """Apply the reloadable fields of the configuration that ``read`` returns."""
    engine = replica.engine
    try:
        new = read()
    except ConfigurationError as error:
        engine.log.error("configuration not reloaded; nothing was changed", problem=str(error))
        return
    old = engine.config
    changed = [name for name in NodeConfig.__struct_fields__ if getattr(old, name) != getattr(new, name)]
    applied = [name for name in changed if name in RELOADED]
    same_sockets = [each.listen for each in old.listeners] == [each.listen for each in new.listeners]
    if "listeners" in changed and same_sockets:
        applied.append("listeners")
    engine.config = msgspec.structs.replace(old, **{name: getattr(new, name) for name in applied})
    if "log" in applied:
        configure_standard_logging(new.log)
        engine.log = make_logger(new.log, cluster=old.cluster, replica=old.replica)
    if "compaction" in applied and engine.started:
        engine.duties.set_compaction_policy(new.compaction)
    if "members" in applied and engine.started:
        replica.links.connect()
    later = [name for name in changed if name not in applied and name not in STARTUP_ONLY]
    if (old.protocol.name, old.protocol.options) != (new.protocol.name, new.protocol.options):
        engine.log.warning("the protocol in the file is ignored, also at the next start", remedy=PROTOCOL_REMEDY)
        if old.protocol.timeout_overrides == new.protocol.timeout_overrides:
            later.remove("protocol")
    engine.log.info("configuration reloaded", changed=applied, at_the_next_start=later)
    warn_of_readable_secrets(engine.config.security, engine.log)


def warn_of_readable_secrets(security: SecurityConfig, log: Logger) -> None:
    """Log a warning for each key or token file that other users can access."""
    for path in _secrets(security):
        try:
            mode = path.stat().st_mode
        except OSError:
            continue  # reported when the file is loaded
        if mode & OTHERS_MAY_READ:
            log.warning(
                "a secret file is readable by other users",
                file=str(path),
                mode=f"{mode & 0o777:04o}",
                remedy="chmod 600",
            )


def _secrets(security: SecurityConfig) -> Iterable[Path]:
    names = (security.peer.key, security.client.key, security.tokens)
    return map(Path, dict.fromkeys(filter(None, names)))
