"""The helpers that `test_limits` shares with other tests."""

from replica.kv import batches
from replica.kv import operations as kv
from replica.wire import typed as wire


class Client:
    """A stream that sends frames directly, and reads only when the test does."""

    def __init__(self, fixture, session=7):
        self.sessions = fixture.sessions
        self.stream = self.sessions.attach()
        self.number = 1
        self.send(hello=wire.Hello(wire_version=wire.WIRE_VERSION, session=session))

    def send(self, **frame):
        self.sessions.receive(self.stream, wire.ClientFrame(**frame))

    def put(self, count=1, size=1):
        operations = batches.encode_operations([kv.Put(b"key", bytes(size))] * count)
        self.send(runs=[wire.Run(first_sequence=self.number, count=count, operations=operations)])
        self.number += count

    def get(self, key=b"key"):
        self.send(reads=[wire.Read(id=self.number, count=1, operations=batches.encode_operations([kv.Get(key)]))])
        self.number += 1

    def refused(self, code=wire.Code.OVERLOADED):
        """Return the numbers of the requests that were refused since the last call."""
        rejections = [rejection for frame in iter(self.stream.take, None) for rejection in frame.rejections]
        assert all(rejection.definite and rejection.code == code for rejection in rejections)
        return [rejection.first_sequence or rejection.read_id for rejection in rejections]
