"""The helpers that `test_forwarding` shares with other tests."""


class QueueReceiver:
    """Puts a stream's messages and its final status into a queue."""

    def __init__(self, received):
        self.message = received.put_nowait

    def half_closed(self): ...
    def writable(self): ...
    def ended(self, status, _details, _trailers, /):
        self.message(status)
