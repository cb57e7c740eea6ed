"""A connection that receives bulk data yields the event loop."""

from unittest.mock import Mock

import pytest

from replica.rpc.link import Link
from replica.rpc.stream import Stream


@pytest.mark.parametrize(("read_bytes", "pauses"), [(256 << 10, 4), (32 << 10, 0)])
def test_only_bulk_reads_pause_a_connection_until_the_next_iteration(read_bytes, pauses):
    loop, transport = Mock(time=lambda: 0.0), Mock(is_closing=lambda: False, get_extra_info=lambda _name: None)
    transport.get_write_buffer_size.return_value = 0
    link = Link(loop, client=False, stream_class=Stream, message_bytes_max=1)
    link.connection_made(transport)
    link.connection = Mock(failure=None)
    for _ in range((2 << 20) // read_bytes):
        link.data_received(bytes(read_bytes))
    assert (transport.pause_reading.call_count, transport.resume_reading.call_count) == (pauses, 0)
    for call in loop.call_soon.call_args_list:
        call.args[0]()
    assert transport.resume_reading.call_count == pauses
