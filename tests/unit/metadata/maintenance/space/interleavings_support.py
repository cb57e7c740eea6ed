"""The helpers that `test_interleavings` shares with other tests."""


class Crash(BaseException):
    """The process is gone."""


class Interleaved:
    """A store that awaits ``rival`` before its write with a number. After a `Crash` it writes no more."""

    def __init__(self, store, number, rival):
        self._store, self._rival, self.remaining = store, rival, number

    def __getattr__(self, name):
        return getattr(self._store, name)

    async def execute(self, operation, **options):
        self.remaining -= 1
        if self.remaining == -1 or (self.remaining < 0 and self._rival is crash):
            await self._rival()
        return await self._store.execute(operation, **options)


async def crash():
    raise Crash
