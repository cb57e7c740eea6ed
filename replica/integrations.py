"""The old path of `synod.integrations`, for a thread that gets ahead of the import hook. See `replica.aliases`."""

import sys


def __getattr__(name: str) -> object:
    return getattr(__import__("synod.integrations", fromlist=["__name__"]), name)


sys.modules[__name__] = __import__("synod.integrations", fromlist=["__name__"])
