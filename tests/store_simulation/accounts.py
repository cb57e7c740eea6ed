"""The users of a cluster with authentication. Each workload has its own, and so its own rate limit."""

import asyncio

ROOT = "root"
PASSWORD = "simulated password"
ROLE = "all-keys"


async def enable_authentication(store, users):
    auth = store.auth
    await asyncio.gather(auth.add_role(ROLE), *(auth.add_user(user, PASSWORD) for user in (ROOT, *users)))
    grants = [auth.grant_role(ROOT, ROOT), *(auth.grant_role(user, ROLE) for user in users)]
    await asyncio.gather(auth.grant_permission(ROLE, "readwrite", prefix=""), *grants)
    await auth.enable()
