"""Tests of client streams: ending during a broadcast, and the size of response frames."""

from unittest.mock import Mock

from replica.client.transport.grpc import FRAME_BYTES_MAX
from replica.node.clients.sessions import Sessions
from replica.node.config import Limits
from replica.wire.typed import Endpoint


def test_all_clients_get_the_new_members_even_if_streams_end_meanwhile():
    sessions = Sessions(Mock(), cluster="test", limits=Limits(), batch_max=1, metrics=Mock(), watches=Mock())
    notified = []

    def attach():
        stream = sessions.attach()
        stream.handshake_done = True

        def taken():
            stream.on_wake = None
            notified.append(stream)
            sessions.detach(stream)

        stream.on_wake = taken

    for _ in range(3):
        attach()
    sessions.send_endpoints([Endpoint(replica=1)])
    assert len(notified) == 3
    assert not sessions.attached


def test_response_frames_fit_the_clients_limit_whatever_the_replica_accepts():
    sessions = Sessions(
        Mock(), cluster="test", limits=Limits(frame_bytes_max=64 << 20), batch_max=1, metrics=Mock(), watches=Mock()
    )
    stream = sessions.attach()
    for number in range(40):
        stream.put_read_result(number, bytes(1 << 20))
    sizes = [frame.ByteSize() for frame in iter(stream.take, None)]
    assert sum(sizes) > 40 << 20
    assert max(sizes) <= FRAME_BYTES_MAX
