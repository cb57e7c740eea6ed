"""Private functions of the last release, written with their successors. Its table of moved names points here."""

from replica.metadata.attempts.forks import link_to_source


async def resolve_fork(backend, fork):
    tags, _ = await link_to_source(backend, fork)
    return tags
