"""The helpers that `test_columns` shares with other tests."""


async def stored(md, prefix):
    return await md.store.range(prefix).all()


async def read(md, run, name, **bounds):
    return [point async for point in md.metric(run, name, **bounds)]
