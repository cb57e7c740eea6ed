"""The console's cluster page on a running replica."""

import asyncio

import httpx

from deploy.administration.members import Members
from synod.console import Settings, create_app
from tests.support.nodes import nodes


async def test_the_cluster_page_shows_a_protocol_switch(tmp_path):
    async with nodes(tmp_path, 1, protocol__name="raft") as cluster:
        await cluster.start()
        endpoint = cluster.members[1][1]
        await asyncio.to_thread(Members([endpoint]).switch_protocol, "fpaxos", {"q2": 1})
        app = create_app(Settings(endpoints=endpoint))
        async with (
            app.router.lifespan_context(app),
            httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1:8400") as client,
        ):
            assert "fpaxos q2=1 (switched in epoch 2)" in (await client.get("/cluster")).text
