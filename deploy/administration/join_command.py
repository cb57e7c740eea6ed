"""Builds the `synod serve --join` command for a new member, with the settings of an existing one."""

from __future__ import annotations

import re
import shlex

from deploy.administration import admin
from deploy.administration.members import Members
from replica.node.config.exposure import ALLOW_PLAIN_TEXT


def describe_join(members: Members, access: admin.Access, *, client: str, peer: str, replica: int | None) -> str:
    """Return how to start the new replica, ending with the command. Raises `AdminError`."""
    present = members.current()
    address = members.coordinator()[1]
    try:
        reply = admin.settings(address, access=access)
    except admin.AdminError as error:
        settings, unused = {}, 1 + max(member.replica for member in present.members)
        note = f" and the other members' security settings, which could not be read ({error})"
    else:
        settings, unused = dict(reply.settings), reply.unused_replica
        secured = any(path.startswith("security.") for path in settings.keys() - {ALLOW_PLAIN_TEXT})
        note = ", its own certificate, and copies of the other files named here" if secured else ""
    replica = replica or unused
    for path in settings:
        if path.endswith((".certificate", ".key")):
            settings[path] = re.sub(r"\breplica-\d+(?=\.\w+$)", f"replica-{replica}", settings[path])
    if present.options:
        settings["protocol.options"] = ",".join(f"{name}={value}" for name, value in sorted(present.options.items()))
    settings |= {"listen.peer": peer, "listen.client": client}
    contacts = ",".join(f"{m.replica}={m.peer_address}/{m.client_address}" for m in present.members)
    command = ["synod", "serve", "--join", "--cluster", present.cluster, "--replica", str(replica)]
    command += ["--protocol", present.protocol, "--members", contacts]
    for path, value in sorted(settings.items()):
        command += ["--set", f"{path}={value}"]
    command += ["--data", "DIRECTORY"]
    return f"with an id that was never used{note}, for example: {shlex.join(command)}"
