"""A low-latency gRPC client and server on asyncio and uvloop, with its own HTTP/2 implementation.

`Server` and `Channel` interoperate with standard gRPC clients and servers. Performance-critical methods use callbacks
(`Call`, `Receiver`). Other methods use the servicers and stubs that grpcio's tools generate, through a
``grpc.aio``-compatible API.

From the bottom up: `frames` and `headers` encode, `connection` is the sans-I/O state machine, `link` binds it to an
asyncio transport, and `server` and `channel` accept and open connections. `bounds` defines all limits.
"""

from .call import Call
from .channel import Channel
from .server import ListenError, Server
from .status import Metadata, RpcError, Status
from .stream import Receiver
from .tls import TlsFiles

__all__ = ["Call", "Channel", "ListenError", "Metadata", "Receiver", "RpcError", "Server", "Status", "TlsFiles"]
