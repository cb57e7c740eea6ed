"""The ``synod verify`` command: checks that all replicas hold the same state."""

from __future__ import annotations

import sys
import time
from typing import Final

import click

from deploy.administration import admin
from deploy.administration.members import LEADER_TIMEOUT_S
from deploy.administration.mixed_releases import OTHER_RELEASE, compare_digests
from deploy.commands.options import ClusterTarget, cli_errors, json_option, target_options
from replica.text.output import json_text, printable
from replica.text.plurals import counted
from replica.wire.v1 import admin_pb2
from synod.cli.arguments import timeout_option

DIFFER: Final = 4
INCOMPLETE: Final = 5

TIMEOUT_S: Final = 600.0
POLL_S: Final = 0.05
DIGEST_DIGITS: Final = 16

NO_COMMON_POSITION: Final = "across releases, it could not be read at the others' position: repeat this without writes"


@click.command()
@target_options
@timeout_option(TIMEOUT_S, "Time to wait; 0 or less means the default.", allow_zero=True)
@json_option
@cli_errors()
def verify(target: ClusterTarget, *, timeout_s: float, as_json: bool) -> None:
    """Compare the state of all running replicas at one log position.

    It needs no downtime. For a stopped replica's files use `synod inspect`, and for a recorded history `synod check`.

    Replicas also do this every hour. One that has diverged from a majority of the members stops serving.

    \b
    Exit status:
      0  all members hold the same state
      1  the comparison could not begin
      4  some replicas differ; the output says which, and from which revision
      5  the replicas that were compared agree, but some were not compared
    """
    if not timeout_s:
        click.echo(f"A comparison needs time, so it waits for up to the default of {TIMEOUT_S:g} s.", err=True)
    reply = admin.verify(_coordinator(target), timeout_s=timeout_s or TIMEOUT_S, access=target.credentials())
    if not reply.differ and any(each.problem.startswith(OTHER_RELEASE) for each in reply.replicas):
        _compare_releases(target, reply, timeout_s or TIMEOUT_S)
    missing = [each.replica for each in reply.replicas if not each.digest]
    if as_json:
        fields = ("replica", "position", "revision", "keys", "digest", "problem")
        rows = [{name: getattr(each, name) for name in fields} for each in reply.replicas]
        facts = {"differ": reply.differ, "finding": reply.finding, "compared": reply.compared, "parts": reply.parts}
        click.echo(json_text({**facts, "replicas": rows}))
    else:
        for each in reply.replicas:
            click.echo(printable(_line(each)))
        click.echo(printable(_summary(reply, missing)))
    if reply.differ:
        sys.exit(DIFFER)
    if missing:
        sys.exit(INCOMPLETE)


def _compare_releases(target: ClusterTarget, reply: admin_pb2.VerifyReply, timeout_s: float) -> None:
    """Replace the rows of a check that has left out the replicas of another release, if it can compare more."""
    rows = {each.replica: each for each in reply.replicas if each.digest or each.problem.startswith(OTHER_RELEASE)}
    statuses = target.members().statuses()
    addresses = {status.replica: address for address, status in statuses.items() if status.replica in rows}
    digests, differ = compare_digests(addresses, target.credentials(), timeout_s)
    if not differ and len(digests) <= sum(bool(row.digest) for row in rows.values()):
        for row in rows.values():
            row.problem += "" if row.digest else f"; {NO_COMMON_POSITION}"
        return
    for replica, row in rows.items():
        row.CopyFrom(admin_pb2.VerifiedReplica(replica=replica, problem=NO_COMMON_POSITION))
        if (found := digests.get(replica)) is not None:
            row.position, row.revision, row.keys, row.problem = found.applied, found.revision, found.keys, ""
            row.digest = found.digest.rpartition("-")[2][:DIGEST_DIGITS]
    reply.compared, reply.differ = reply.parts, differ
    if differ:
        reply.finding = (
            "at this position. They run different releases, so none was stopped: replace the one that differs"
        )


def _coordinator(target: ClusterTarget) -> str:
    """Return the address of the leader or, under a leaderless protocol, of any ready replica."""
    members = target.members()
    deadline = time.monotonic() + LEADER_TIMEOUT_S
    while True:
        answering = members.statuses()
        serving = {at: reply for at, reply in answering.items() if reply.ready}
        leading = [at for at, reply in serving.items() if reply.leader == reply.replica]
        if leading:
            return leading[0]
        if serving and not any(reply.leader for reply in serving.values()):
            return min(serving, key=lambda at: serving[at].replica)
        if time.monotonic() > deadline:
            problem = "leads at the moment" if answering else "answers: check the addresses, and that replicas run"
            raise admin.AdminError(f"no replica {problem}; nothing was compared")
        time.sleep(POLL_S)


def _line(replica: admin_pb2.VerifiedReplica) -> str:
    if not replica.digest:
        return f"replica {replica.replica}  took no part: {replica.problem}"
    keys = counted(replica.keys, "key")
    line = f"replica {replica.replica}  position {replica.position}  {keys}  digest {replica.digest}"
    return f"{line}  {replica.problem}".rstrip()


def _summary(reply: admin_pb2.VerifyReply, missing: list[int]) -> str:
    if reply.differ:
        return f"the replicas differ {reply.finding}"
    if missing and len(reply.replicas) - len(missing) < 2:
        return "nothing was compared: no two replicas took part"
    share = ""
    if reply.compared < reply.parts:
        share = f" in the {reply.compared} of {reply.parts} parts that were not being written"
    if len({each.digest for each in reply.replicas if each.digest}) > 1:
        return (
            f"no replica contradicts another{share}; where digests differ, some replicas validly hold an older version"
        )
    if missing:
        return f"those that took part hold the same{share}"
    return f"all replicas hold the same{share}"
