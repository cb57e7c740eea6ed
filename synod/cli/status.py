"""`synod status`: prints each replica's role, position and health."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from replica.text.output import json_text, printable
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import NOT_DONE, exit_on_error

if TYPE_CHECKING:
    from replica.client import ReplicaStatus

HEADINGS = (
    "REPLICA", "ENDPOINT", "ROLE", "LEADER", "EPOCH", "APPLIED", "DECIDED", "REVISION", "SYNC", "READY", "PROBLEM"
)  # fmt: skip


@click.command()
@connection_options
def status(as_json: bool, timeout_s: float, **connection: Any) -> None:
    """Show every replica of the cluster.

    Members that are not among the endpoints are discovered and queried too.

    \b
    Exit status:
      0  linearizable commands would be served
      5  they would not, as far as the replicas that answered know, or those have different histories
    """
    import msgspec

    from replica.client.status import TWO_HISTORIES, WRITES_REFUSED, describe_retention

    with exit_on_error(as_json=as_json), open_store(timeout_s=timeout_s, **connection) as store:
        replicas = store.status(timeout_s=timeout_s)
    if as_json:
        click.echo(json_text([msgspec.to_builtins(replica) for replica in replicas]))
    else:
        for heading in _headings(replicas):
            click.echo(printable(heading))
        for line in table([HEADINGS, *(row(replica) for replica in replicas)]):
            click.echo(line)
        if retention := describe_retention(replicas):
            click.echo(retention)
        warnings = dict.fromkeys(warning for replica in replicas for warning in replica.warnings)
        for warning in (each for each in warnings if each.startswith(WRITES_REFUSED)):
            click.echo(printable(f"CRITICAL: {warning}; reads and deletions are served"))
    conflicts = {each for replica in replicas for each in replica.warnings if each.startswith(TWO_HISTORIES)}
    for conflict in conflicts:
        click.echo(printable(f"CRITICAL: {conflict}; stop the replicas that do not have your data"), err=True)
    if conflicts or not any(replica.ready for replica in replicas):
        sys.exit(NOT_DONE)


def _headings(replicas: Sequence[ReplicaStatus]) -> list[str]:
    """Describe the cluster in one line or, if its replicas differ, in one for each group of them."""
    groups: dict[str, list[str]] = {}
    for replica in replicas:
        if replica.reachable:
            # A replica that waits to join has no protocol yet, and may report nothing but its identity.
            parts = [f"cluster {replica.cluster}"]
            parts += [f"protocol {describe_protocol(replica)}"] if replica.protocol else []
            parts += [f"version {replica.version}", features(replica)] if replica.version else []
            groups.setdefault(", ".join(parts), []).append(str(replica.replica))
    if len(groups) == 1:
        return list(groups)
    return [f"replica{'s' if len(ids) > 1 else ''} {', '.join(ids)}: {heading}" for heading, ids in groups.items()]


def describe_protocol(replica: ReplicaStatus) -> str:
    """Name the protocol, with its options and the switch that began the current epoch."""
    notes = [f"{name}={value}" for name, value in replica.options.items()]
    notes += [f"switched in epoch {replica.epoch}"] if replica.switched else []
    return f"{replica.protocol} ({', '.join(notes)})" if notes else replica.protocol


def features(replica: ReplicaStatus) -> str:
    """Describe the feature level in use, and what keeps it from rising."""
    from replica.storage.data_directory import EMBEDDED_CLUSTER, base_name

    level, supported = replica.feature_level or 1, replica.supported_feature_level
    notes = [f"held at {replica.held_feature_level}"] if replica.held_feature_level else []
    if supported > level and base_name(replica.cluster) != EMBEDDED_CLUSTER:  # such a store keeps its level
        notes.append(f"{supported} " + ("after `synod upgrade release`" if notes else "once all replicas are upgraded"))
    if replica.advertised_feature_level > level:
        notes.append(f"replica {replica.replica} cannot be downgraded")
    return f"feature level {level}" + (f" ({'; '.join(notes)})" if notes else "")


def row(replica: ReplicaStatus) -> tuple[str, ...]:
    """Return a replica's table row."""
    if not replica.reachable:
        return ("?", replica.endpoint, *["-"] * 7, "no", replica.problem)
    return (
        str(replica.replica),
        replica.endpoint,
        replica.role or "-",
        str(replica.leader or "-"),
        str(replica.epoch),
        str(replica.applied),
        str(replica.decided),
        str(replica.revision),
        replica.sync_mode if replica.durability == "sync" else replica.durability or "-",
        "yes" if replica.ready else "no",
        describe_health(replica.problem, replica.warnings),
    )


def describe_health(problem: str, warnings: Sequence[str]) -> str:
    """Return a table cell with the reason why a replica is not ready, followed by its warnings."""
    return "; ".join(filter(None, (problem, *(f"warning: {warning}" for warning in warnings))))


def table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Format rows as aligned lines, escaping control characters."""
    rows = [tuple(map(printable, row)) for row in rows]
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]
