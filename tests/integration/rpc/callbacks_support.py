"""The helpers that `test_callbacks` shares with other tests."""

import asyncio

PATH = "/tests.Callbacks/Call"


class Recorder:
    """A receiver that records its events and can be awaited."""

    def __init__(self, call=None):
        self.call = call
        self.messages = []
        self.events = []
        self._changed = asyncio.Event()

    def _note(self, *event):
        self.events.append(event)
        self._changed.set()

    def message(self, data):
        self.messages.append(data)
        self._changed.set()

    def half_closed(self):
        self._note("half-closed")

    def ended(self, status, details, trailers):
        self._note("ended", status, details, trailers)

    def writable(self):
        self._note("writable")

    async def until(self, condition):
        while not condition(self):
            self._changed.clear()
            await self._changed.wait()
