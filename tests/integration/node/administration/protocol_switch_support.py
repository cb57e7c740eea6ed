"""The helpers that `test_protocol_switch` shares with other tests."""

import asyncio
from contextlib import asynccontextmanager

from deploy.administration.members import Members
from replica.client import connect_async
from tests.support.nodes import eventually, nodes


def endpoints(cluster):
    return [cluster.members[each][1] for each in cluster.running]


def connect(cluster, **options):
    return connect_async(",".join(endpoints(cluster)), timeout_s=30, **options)


async def switch(cluster, name, options=None, **how):
    return await asyncio.to_thread(Members(endpoints(cluster)).switch_protocol, name, options, **how)


async def all_run(cluster, name):
    drivers = [node.engine.driver for node in cluster.running.values()]
    await eventually(lambda: all(each.configuration.protocol == name for each in drivers), f"all run {name}")


@asynccontextmanager
async def started(tmp_path, count=3, **settings):
    async with nodes(tmp_path, count, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        await all_voting(cluster)
        yield cluster


async def all_voting(cluster):
    engines = [node.engine for node in cluster.running.values()]
    await eventually(lambda: all(each.driver.voting and each.features.level >= 2 for each in engines), "all vote")
