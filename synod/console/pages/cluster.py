"""The console's cluster page: each replica's role, lag and health."""

from __future__ import annotations

from contextlib import suppress

from starlette.requests import Request
from starlette.responses import Response

from replica.client import Indefinite, InvalidArgument, ReplicaStatus, Unavailable, Unsupported
from replica.client.status import describe_retention
from synod.console.rendering import render_page
from synod.metadata import AsyncMetadata


async def replicas(request: Request) -> Response:
    """Render the current status of all replicas."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    found = await metadata.store.status()
    if any(status.reachable for status in found):
        await request.state.visitor.caller.confirm_sign_in("stale")  # which needs no quorum
    else:
        with suppress(Unavailable, Indefinite, Unsupported, InvalidArgument):
            await metadata.store.auth.whoami()  # if the replicas turn the visitor away, ask for a sign-in
    newest = max((each.applied for each in found), default=0)
    return render_page(
        request,
        "cluster.html",
        title="Cluster",
        replicas=found,
        newest=newest,
        retention=describe_retention(found),
        problems=problems(found),
        revision=max((each.revision for each in found), default=0),
    )


def problems(found: list[ReplicaStatus]) -> list[str]:
    """Describe the conditions that need an operator's attention."""
    unreachable = [each for each in found if not each.reachable]
    texts = [f"{each.endpoint} is unreachable: {each.problem}" for each in unreachable]
    texts += [
        f"replica {each.replica} is not ready: {each.problem or 'waiting for its peers'}"
        for each in found
        if each.reachable and not each.ready
    ]
    texts += [f"replica {status.replica}: {warning}" for status in found for warning in status.warnings]
    leaders = {each.leader for each in found if each.reachable and each.leader}
    if len(leaders) > 1:
        texts.append(f"the replicas disagree about the leader: {', '.join(map(str, sorted(leaders)))}")
    return texts
