"""Renders a replica's TOML configuration file (see `replica.node.config`) from the cluster layout."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import tomli_w

from deploy.configuration.layout import ClusterLayout, ReplicaLayout
from replica.node.config import variable_of
from replica.node.config.exposure import ALLOW_PLAIN_TEXT
from replica.text.addresses import is_loopback


def environment(layout: ClusterLayout, replica: ReplicaLayout) -> dict[str, str]:
    """Return the variables that a replica needs in a container or a namespace, where it listens beyond loopback.

    They are not in its file, because the last release's replicas ignore an unknown variable but refuse an unknown key.
    """
    if layout.system != "synod" or layout.tls or is_loopback(replica.peer):
        return {}
    return {variable_of(ALLOW_PLAIN_TEXT): "true"}


def render(
    layout: ClusterLayout,
    replica: ReplicaLayout,
    *,
    data: Path,
    certificates: Path | None = None,
    listen: Mapping[str, str] | None = None,
) -> str:
    """Return the configuration of ``replica``. For a joining replica, the member list names the peers to contact.

    ``certificates`` is the certificate directory as the replica sees it, if TLS is on. ``listen`` gives the listen
    addresses if they differ from the advertised ones.
    """
    top: dict[str, Any] = {
        "cluster": layout.cluster,
        "replica": replica.replica,
        "data": str(data),
        "region": replica.region,
        "zone": replica.zone,
        "listen": dict(listen or {"peer": replica.peer, "client": replica.client, "metrics": replica.metrics}),
        "protocol": {"name": layout.protocol, "options": layout.options},
    }
    if certificates is not None:
        files = {
            "certificate": str(certificates / f"replica-{replica.replica}.pem"),
            "key": str(certificates / f"replica-{replica.replica}.key"),
            "authority": str(certificates / "authority.pem"),
        }
        top["security"] = {"peer": files, "client": files}
    if listen is not None:
        top["advertise"] = {"peer": replica.peer, "client": replica.client}
    for name, value in layout.node.items():
        top[name] = {**top[name], **value} if isinstance(value, dict) and isinstance(top.get(name), dict) else value
    parts = ["# Written by `synod cluster`; edit the cluster, not this file.", tomli_w.dumps(top)]
    for member in layout.replicas:
        entry = {name: getattr(member, name) for name in ("replica", "peer", "client", "region", "zone")}
        parts += ["[[members]]", tomli_w.dumps(entry)]
    return "\n".join(parts)
