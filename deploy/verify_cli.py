"""`synod verify`: do all replicas hold the same?"""

from __future__ import annotations

import sys
import time
from typing import Final

import click

from deploy import admin
from deploy.choosing import Where, json_option, where_options
from deploy.cluster import ClusterError
from deploy.members import LEADER_TIMEOUT_S
from replica.output import json_text, printable
from replica.wire.v1 import admin_pb2

__all__ = ["verify"]

DIFFER: Final = 4
INCOMPLETE: Final = 5

POLL_S: Final = 0.05


@click.command()
@where_options
@click.option("--timeout", "timeout_s", type=float, default=600.0, show_default=True, help="Seconds.")
@json_option
def verify(where: Where, *, timeout_s: float, as_json: bool) -> None:
    """Have all replicas compare what they hold, at one position, while they work.

    Replicas do so by themselves every hour. One that contradicts a majority of the members serves no more.

    \b
    Exit status:
      0  all members hold the same
      1  nothing was compared
      4  some differ: the output says who, and from which revision on
      5  those that took part hold the same, but not all did
    """
    try:
        access = where.access if where.endpoints else where.cluster().access
        reply = admin.verify(_asked(where), timeout_s=timeout_s, access=access)
    except (admin.AdminError, ClusterError) as error:
        raise click.ClickException(str(error)) from None
    missing = [each.replica for each in reply.replicas if not each.digest]
    if as_json:
        rows = [
            {
                "replica": each.replica,
                "position": each.position,
                "revision": each.revision,
                "keys": each.keys,
                "digest": each.digest,
                "problem": each.problem,
            }
            for each in reply.replicas
        ]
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


def _asked(where: Where) -> str:
    """Who is to ask the others: the leader, or, where nobody leads by design, any that serves."""
    members = where.members()
    deadline = time.monotonic() + LEADER_TIMEOUT_S
    while True:
        answering = members.look()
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
    said = f"replica {replica.replica}  position {replica.position}  {replica.keys} keys  digest {replica.digest}"
    return f"{said}  {replica.problem}".rstrip()


def _summary(reply: admin_pb2.VerifyReply, missing: list[int]) -> str:
    if reply.differ:
        return f"the replicas differ {reply.finding}"
    share = ""
    if reply.compared < reply.parts:
        share = f" in the {reply.compared} of {reply.parts} parts that were not being written"
    if len({each.digest for each in reply.replicas if each.digest}) > 1:
        return f"no replica contradicts another{share}; where digests differ, some rightly have an older version"
    if missing:
        return f"those that took part hold the same{share}"
    return f"all replicas hold the same{share}"
