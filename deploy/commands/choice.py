"""A cluster of ``synod cluster`` as the chosen store (`replica.client.store_choice`)."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from deploy.cluster import Cluster
from deploy.configuration.layout import ENDPOINTS
from replica.client.errors import InvalidArgument
from replica.client.store_choice import SCHEME, StoreChoice, read_choice
from replica.client.transport.addresses import FILE_SIGN
from synod.cli.use import change_choice


def choose(cluster: Cluster) -> None:
    """Make a cluster the chosen store, and say so. Its file of endpoints follows the changes of its members."""
    directory, access = cluster.folder.resolve(), cluster.access
    choice = StoreChoice(
        url=f"{SCHEME}{FILE_SIGN}{directory / ENDPOINTS}",
        cluster=cluster.layout.cluster,
        is_host_local=not cluster.layout.hosts,
        directory=str(directory),
        tls_authority=access.authority,
        tls_certificate=access.certificate,
        tls_key=access.key,
    )
    change_choice(choice, err=True)


def is_chosen(directory: Path) -> bool:
    """Return True if the chosen store is the cluster in a directory of this machine."""
    with suppress(InvalidArgument):  # the commands that need the choice report that
        choice = read_choice()
        return choice is not None and not choice.is_foreign and choice.directory == str(directory.resolve())
    return False
