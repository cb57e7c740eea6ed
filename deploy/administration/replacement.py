"""Prepares an empty data directory for the replica that takes the place of a lost one, with its configuration."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from deploy.administration import admin
from deploy.administration.members import ChangeRejected, Members
from deploy.administration.messages import admin_pb2
from replica.node.config import NodeConfig
from replica.node.config.replacements import record_contacts
from replica.node.errors import NodeFailure
from replica.node.startup import format_errors, format_seeded
from replica.storage.data_directory import creating


def prepare_replacement(
    config: NodeConfig, members: Members, access: admin.Access
) -> tuple[admin_pb2.MemberStatus, int]:
    """Format the data directory to join the cluster. Return the member that it is to replace, and its own id.

    Raises `ChangeRejected` or `AdminError`. The cluster is not changed.
    """
    place = config.member(config.replica)
    if not config.initial_ids or place is None:
        raise ChangeRejected(
            "initial_ids is not set, so the replica would not start with a new id; nothing was done: set it, or start "
            "the replica with `synod serve --join`"
        )
    present = members.current()
    lost = next((member for member in present.members if member.peer_address == place.peer), None)
    if lost is None:
        raise ChangeRejected(f"no member of cluster {present.cluster!r} is at {place.peer}; nothing was done")
    replica = admin.settings(members.coordinator()[1], access=access).unused_replica
    data = Path(config.data)
    try:
        with format_errors(data), creating(data, "synod member prepare"):
            format_seeded(replace(config, cluster=present.cluster, replica=replica, join=True, bootstrap=False), None)
            record_contacts(data, {member.peer_address: member.replica for member in present.members})
    except NodeFailure as error:
        raise ChangeRejected(f"{error}; the members were not changed: a replacement needs an empty directory") from None
    return lost, replica
