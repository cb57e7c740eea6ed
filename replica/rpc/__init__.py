"""A low-latency gRPC client and server on asyncio and uvloop, with its own HTTP/2 implementation.

`Server` and `Channel` interoperate with standard gRPC clients and servers. Hot methods use callbacks (`Call`,
`Receiver`). Other methods use the servicers and stubs that grpcio's tools generate, through a ``grpc.aio``-compatible
API.

From the bottom up: `frames` and `headers` encode, `connection` is the sans-I/O state machine, `link` binds it to a
transport, and `server` and `channel` create links. `bounds` names every limit.
"""

from .call import Call
from .channel import Channel
from .server import ListenError, Server
from .status import Metadata, RpcError, Status
from .stream import Receiver
from .tls import TlsFiles

__all__ = ["Call", "Channel", "ListenError", "Metadata", "Receiver", "RpcError", "Server", "Status", "TlsFiles"]
