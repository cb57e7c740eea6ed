"""Checks the listeners and files that a configuration names, for `synod serve --check-config`."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path

from replica.node.clients.access import TokenFileError, Tokens
from replica.node.config import Listen, NodeConfig, split_address
from replica.node.config.exposure import plain_text_problem
from replica.node.maintenance.certificates import CertificateCheck
from replica.node.telemetry.health_state import Check
from replica.node.telemetry.logs import Logger
from replica.ownership import mounts
from replica.storage.data_directory import is_formatted, read_identity
from replica.storage.errors import StorageError
from replica.transport.security import Credentials, TlsFiles, replica_name


def warn_of_shared_file_system(data: Path, log: Logger) -> None:
    """Log a warning if the data directory is, or will be, on a file system that is not known to be local."""
    existing = next(filter(os.path.exists, (data, *data.absolute().parents)))
    if (kind := mounts.file_system_type(existing)) not in mounts.LOCAL_TYPES:
        log.warning(
            "the data directory is not on a known local file system: if its locks are per host, a replica that "
            "another host starts on it will corrupt it; use a local disk",
            data=str(data),
            file_system=kind,
        )


def warn_of_default_listeners(config: NodeConfig, log: Logger) -> None:
    """Log a warning for each listener that has its default address, while others are told to connect elsewhere."""
    if (member := config.member(config.replica)) is None:
        return
    for name, advertised in (("peer", member.peer), ("client", config.advertise.client or member.client)):
        if not advertised or (listen := getattr(config.listen, name)) != getattr(Listen(), name):
            continue
        (host, port), (own_host, own_port) = split_address(advertised), split_address(listen)
        if port != own_port or host not in {own_host, "localhost"}:
            log.warning(
                "the replica listens at the default address, so it is unreachable at the advertised one unless that "
                "is forwarded; to listen there, add --set FIELD=ADVERTISED",
                field=f"listen.{name}",
                listen=listen,
                advertised=advertised,
            )


def file_problems(config: NodeConfig) -> Iterator[str]:
    """Yield what would keep the replica from starting, or others from connecting to it. Changes nothing."""
    if exposure := plain_text_problem(config):
        yield exposure
    security = config.security
    for listener, tls, name in (("peer", security.peer, replica_name(config.replica)), ("client", security.client, "")):
        if not tls.certificate:
            continue
        try:
            Credentials(TlsFiles(certificate=tls.certificate, key=tls.key, authority=tls.authority))
        except (OSError, ValueError) as error:
            yield f"security.{listener}: {error}"
            continue
        for problem in CertificateCheck(listener, tls, peer_name=name).problems(time.time()):
            if problem.check is Check.CERTIFICATE:
                yield f"security.{listener}: {problem.message}"
    if security.tokens:
        try:
            Tokens(security.tokens)
        except TokenFileError as error:
            yield f"security.tokens: {error}"
    try:
        if is_formatted(data := Path(config.data)):
            identity = read_identity(data)
            if (identity.cluster, identity.replica) != (config.cluster, config.replica):
                yield f"data: {data} belongs to replica {identity.replica} of cluster {identity.cluster!r}"
    except (StorageError, OSError) as error:
        yield f"data: {error}"
