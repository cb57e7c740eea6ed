"""The helpers that `test_saved_views` shares with other tests."""

from functools import partial

import msgspec

from .restore_support import call


def save(md, name, url):
    async def put(inner, txn):
        txn.put(inner.keys.view(name), msgspec.msgpack.encode({"name": name, "url": url}))

    call(md, lambda inner: inner.backend.db.transact("save view", partial(put, inner)))


def views(md):
    async def read(inner):
        return await inner.backend.db.read_prefix(inner.keys.views, await inner.revision())

    return {each["name"]: each["url"] for each in (msgspec.msgpack.decode(item.value) for item in call(md, read))}
