"""Limits and timeouts of the gRPC client and server, in seconds and bytes unless the name says otherwise."""

from __future__ import annotations

from typing import Final

FRAME_BYTES_MAX: Final = 1 << 20
"""The largest frame accepted. DATA payloads are passed on as they arrive, so no whole frame is buffered."""

WRITE_BATCH_BYTES_MAX: Final = 256 * 1024
"""Output that is batched within one event loop iteration before it is written to the socket."""

BULK_READ_BYTES: Final = 64 * 1024
READ_BURST_BYTES_MAX: Final = 512 * 1024
"""After this much in reads of at least `BULK_READ_BYTES`, a connection is not read until the next event loop iteration.
uvloop would read 8 MB from each connection in a row, while timers wait.
"""

JOINED_BYTES_MAX: Final = 64 * 1024
"""Batches up to this size are joined into one buffer, which is cheaper than a vectored write."""

HEADER_BLOCK_BYTES_MAX: Final = 64 * 1024
"""The encoded size of one header block, including its CONTINUATION frames."""

HEADERS_BYTES_MAX: Final = 16 * 1024
"""The decoded size of one header list, counting 32 extra bytes per field. A call that exceeds it fails."""

DETAILS_CHARACTERS_MAX: Final = 8 * 1024
"""Encoded status messages are truncated to this length, to stay within `HEADERS_BYTES_MAX`."""

CONTINUATIONS_MAX: Final = 64
"""Frames per header block."""

CONTROL_PAYLOAD_BYTES_MAX: Final = 16 * 1024
"""The payload of any frame other than DATA, HEADERS and CONTINUATION. Only GOAWAY's debug data is long."""

CACHED_BLOCKS_MAX: Final = 128
CACHED_BLOCK_BYTES_MAX: Final = 512
"""The number of decoded header blocks (and of single fields) cached per connection, and the size of each."""

STREAMS_MAX: Final = 4096
"""Concurrent streams per connection. Further ones get REFUSED_STREAM and may be retried."""

STREAM_WINDOW_BYTES: Final = 8 << 20
"""The receive window of a stream. It is replenished when half of it is consumed, unless the stream is paused."""

CONNECTION_GRANT_BYTES: Final = 1 << 30
"""The connection's receive window is replenished in steps of this size, so it never closes."""

BUFFERED_BYTES_MAX: Final = 256 << 20
"""Incomplete and undelivered messages buffered per connection. The call that exceeds it fails."""

CHUNK_OVERHEAD_BYTES: Final = 64
"""The memory overhead charged for each buffered chunk of a message."""

UNSENT_BYTES_MAX: Final = 256 << 20
"""Output queued per connection while the peer applies backpressure. The call that exceeds it fails, so bulk senders
should check `Call.unsent` or await `Call.drained`.
"""

UNREAD_BYTES_MAX: Final = 4 << 20
"""The size of the transport's write buffer at which the connection is aborted, because the peer is not reading."""

COPIED_BYTES_MAX: Final = 8 * 1024
"""Messages up to this size are concatenated with their prefix, which is cheaper than emitting two buffers."""

READ_AHEAD_BYTES: Final = 256 * 1024
"""Unread messages queued for a handler or a stub's caller before the stream is paused."""

MESSAGE_BYTES_MAX: Final = 4 << 20
"""The default limit on the size of a received message."""

CONTROL_FRAMES_MAX: Final = 20_000
"""Flood protection: PING, SETTINGS, RST_STREAM, empty and similar frames allowed per `Connection.tick`."""

MESSAGE_BYTES_PER_CONTROL_FRAME: Final = 8
"""Message bytes that earn the peer one more control frame. Some clients ping after everything they receive."""

SETTINGS_COST: Final = 100
"""The number of control frames that a SETTINGS frame counts as, because it affects every stream."""

TICK_S: Final = 10.0
"""How often the control frame allowance is reset."""

RESETS_REMEMBERED_MAX: Final = 1024
"""Locally reset streams that are remembered, so that their in-flight frames are not treated as errors."""

HANDSHAKE_TIMEOUT_S: Final = 10.0
"""Applies to the TLS handshake and to the connection preface."""

ACCEPT_PAUSE_S: Final = 1.0
"""How long a listener stops accepting after running out of file descriptors."""

CONNECT_TIMEOUT_S: Final = 10.0
KEEPALIVE_INTERVAL_S: Final = 10.0
KEEPALIVE_TIMEOUT_S: Final = 5.0
"""An idle connection is pinged after the interval, and aborted if nothing arrives within the timeout."""

CLOSE_TIMEOUT_S: Final = 1.0
"""How long to wait for a closing connection to flush, and for cancelled handlers to finish."""
