"""Under ``initial_ids``, maps the ids in a configuration to those of the members that have taken their places.

A member's place is its peer address. Once a replica has joined, the stored members say who is where. Until then it
cannot contact a member without knowing its id, so `record_contacts` leaves the ids in its data directory.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.files.atomic_files import write_atomically
from replica.storage.data_directory import read_identity
from replica.storage.errors import StorageError

from .fields import NodeConfig

CONTACTS_FILE: Final = "contacts.json"
"""The members' ids by peer address, as of when the data directory was formatted."""


def record_contacts(data: Path, ids: Mapping[str, int]) -> None:
    """Record the members' ids, by peer address, in a data directory that was formatted to join. Raises `OSError`."""
    write_atomically(data / CONTACTS_FILE, msgspec.json.encode(ids))


def with_stored_ids(config: NodeConfig) -> NodeConfig:
    """Return the configuration with the ids that its data directory has recorded."""
    data = Path(config.data)
    try:
        stored = read_identity(data).replica
    except (StorageError, OSError):
        return config  # the directory is new, or its problem is reported when it is opened
    if config.member(stored) is not None:
        return config  # a founding member; or another member's disk, which is refused as usual
    try:
        contacts = msgspec.json.decode((data / CONTACTS_FILE).read_bytes(), type=dict[str, int])
    except (OSError, msgspec.DecodeError):
        contacts = {}
    renamed = {member.replica: contacts[member.peer] for member in config.members if member.peer in contacts}
    renamed[config.replica] = stored
    members = tuple(replace(each, replica=renamed.get(each.replica, each.replica)) for each in config.members)
    listeners = tuple(
        replace(each, members={renamed.get(id_, id_): address for id_, address in each.members.items()})
        for each in config.listeners
    )
    return replace(config, replica=stored, members=members, listeners=listeners)
