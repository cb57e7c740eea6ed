"""What a configuration exposes to other machines. A replica is open to them only if its settings say so."""

from __future__ import annotations

from typing import Final

from replica.text.addresses import is_loopback, split_list

from .fields import NodeConfig, SecurityConfig

ALLOW_PLAIN_TEXT: Final = "security.allow_plain_text"
ALLOW_ANONYMOUS: Final = "security.allow_anonymous"


def plain_text_problem(config: NodeConfig) -> str:
    """Return why the replica must not listen as configured; empty if it may.

    The peer listener counts too, because a peer may read and write everything. Metrics hold no data.
    """
    security, listeners = config.security, {}
    if not security.peer.certificate:
        listeners["listen.peer"] = config.listen.peer
    if not security.client.certificate:
        listeners["listen.client"] = config.listen.client
        listeners |= {f"listeners[{index}].listen": each.listen for index, each in enumerate(config.listeners)}
    exposed = [
        f"{path} ({addresses})"
        for path, addresses in listeners.items()
        if not all(map(is_loopback, split_list(addresses)))
    ]
    if security.allow_plain_text or not exposed:
        return ""
    return (
        f"other machines could connect without TLS to {' and '.join(exposed)}. Set up TLS in security.peer and "
        f"security.client or, if you trust the whole network, set {ALLOW_PLAIN_TEXT} = true"
    )


def awaits_authentication(security: SecurityConfig) -> bool:
    """Return True if the clients of other machines are served only while the cluster has authentication enabled.

    A listener without TLS is on loopback, or was opened on purpose.
    """
    authenticates = security.client.authority or security.tokens
    return bool(security.client.certificate) and not (authenticates or security.allow_anonymous)
