"""Container health check of a replica or a console. Exits with 0 if it can serve, and 1 otherwise.

    python deploy/health.py [ADDRESS]
    python deploy/health.py --console ADDRESS

A replica without TLS is asked through the gRPC health service at ADDRESS, by default the first of ``listen.client``.
One with TLS is asked for ``/readyz`` on its metrics listener, which needs no certificate. If it has none, the health
service is called over TLS.

This runs every few seconds in every container, and nearly all of its CPU time would go into imports. So the image has
it as a standalone file, and runs it with ``python -I -S``. It reads the few settings that it needs from the same
sources as the container's replica, and the usual checks use only modules that come with Python's core.
"""

from __future__ import annotations

import _socket
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

TIMEOUT_S = 3.0

MAIN_COMMAND_LINE = "/proc/1/cmdline"

DEFAULT_CLIENT_ADDRESS = "127.0.0.1:7001"

# HTTP/2 (RFC 9113), as far as one call needs it.
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _GOAWAY = 0, 1, 3, 4, 7
_END_STREAM, _END_HEADERS = 1, 4
_FRAME_HEADER_BYTES = 9

_CHECK_HEADERS = {
    b":method": b"POST",
    b":scheme": b"http",
    b":path": b"/grpc.health.v1.Health/Check",
    b":authority": b"localhost",
    b"content-type": b"application/grpc",
    b"te": b"trailers",
}
_EMPTY_MESSAGE = bytes(5)
_SERVING_MESSAGE = b"\0\0\0\0\2\x08\1"
"""gRPC's length prefix, and a `HealthCheckResponse` whose status is SERVING."""


class ReplicaSettings:
    """Looks up a replica's settings in its flags, then its environment, then its configuration file."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        flags = command[command.index("serve") :] if "serve" in command else []
        self._flags = dict(setting.partition("=")[::2] for setting in _values(flags, "--set"))
        self._environment = environment
        self._file: dict[str, Any] = {}
        if paths := _values(flags, "--config", "-c"):
            import tomllib

            self._file = tomllib.loads(_read(paths[-1]).decode("utf-8-sig"))

    def get(self, path: str) -> str:
        """Return a setting such as ``listen.metrics``; empty if it is not set."""
        value: Any = self._file
        for name in path.split("."):
            value = value.get(name, {})
        variable = f"SYNOD_{path.replace('.', '_').upper()}"
        return str(self._flags.get(path, self._environment.get(variable, value or "")))


def _values(flags: Sequence[str], long: str, short: str = "") -> list[str]:
    """Return the values of an option, in any of the spellings that `synod` accepts."""
    values = []
    words = iter(flags)
    for word in words:
        if word == long or (short and word == short):
            values.append(next(words, ""))
        elif word.startswith(f"{long}="):
            values.append(word.removeprefix(f"{long}="))
        elif short and word.startswith(short):
            values.append(word.removeprefix(short))
    return values


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def local_address(listen: str) -> str:
    """Return the address at which this machine reaches the first of a listener's addresses."""
    host, _, port = listen.partition(",")[0].strip().rpartition(":")
    loopback = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}  # noqa: S104
    return f"{loopback.get(host, host)}:{port}"


def is_replica_ready(address: str, settings: ReplicaSettings) -> bool:
    """Return True if the replica with this client address can serve. An empty address means the configured one."""
    address = address or local_address(settings.get("listen.client") or DEFAULT_CLIENT_ADDRESS)
    if not settings.get("security.client.certificate"):
        return _is_serving_in_plain_text(address)
    metrics = local_address(settings.get("listen.metrics"))
    if metrics.endswith((":", ":0")):
        return _is_serving_over_tls(address, settings)
    return _is_ok(_connect(metrics), metrics, "/readyz")


def is_console_ready(address: str) -> bool:
    """Return True if the console can serve, whether it speaks HTTP or HTTPS."""
    connection = _connect(address)
    try:
        return _is_ok(connection, address, "/ready")
    except ConnectionError:
        import socket
        import ssl

        # The check sends no secret, and the certificate need not name the loopback address.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with socket.socket(fileno=_connect(address).detach()) as plain:
            plain.settimeout(TIMEOUT_S)
            return _is_ok(context.wrap_socket(plain), address, "/ready")


def _connect(address: str) -> _socket.socket:
    host, _, port = address.rpartition(":")
    # A name as bytes needs no codec.
    found = _socket.getaddrinfo(host.strip("[]").encode(), int(port), 0, _socket.SOCK_STREAM)
    problem = OSError(f"{host} has no address")
    for family, kind, protocol, _, target in found:
        connection = _socket.socket(family, kind, protocol)
        connection.settimeout(TIMEOUT_S)
        try:
            connection.connect(target)
        except OSError as error:
            connection.close()
            problem = error
        else:
            return connection
    raise problem


def _is_ok(connection: _socket.socket, address: str, path: str) -> bool:
    """Get a page, print it, and close the connection. Raises `ConnectionError` if the response is not HTTP."""
    response = b""
    try:
        connection.sendall(f"GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n".encode())
        while len(response) < 4096 and (data := connection.recv(4096)):
            response += data
    finally:
        connection.close()
    if not response.startswith(b"HTTP/"):
        raise ConnectionError(f"{address} sent no HTTP response")
    head, _, body = response.partition(b"\r\n\r\n")
    print(body.decode(errors="replace").strip())
    return head.split()[1:2] == [b"200"]


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


def _is_serving_in_plain_text(address: str) -> bool:
    """Like `serving`, without importing grpcio."""
    literals = (b"\0%c%b%c%b" % (len(name), name, len(value), value) for name, value in _CHECK_HEADERS.items())
    request = _frame(_HEADERS, _END_HEADERS, 1, b"".join(literals)) + _frame(_DATA, _END_STREAM, 1, _EMPTY_MESSAGE)
    connection = _connect(address)
    try:
        connection.sendall(_PREFACE + _frame(_SETTINGS, 0, 0) + request)
        while True:
            header = _receive(connection, _FRAME_HEADER_BYTES)
            kind, flags, payload = header[3], header[4], _receive(connection, int.from_bytes(header[:3]))
            if kind == _DATA and payload == _SERVING_MESSAGE:
                return True
            if kind in {_DATA, _RST_STREAM, _GOAWAY} or (kind == _HEADERS and flags & _END_STREAM):
                print(f"the replica at {address} is not ready: see `synod status`")
                return False
    finally:
        connection.close()


def _receive(connection: _socket.socket, size: int) -> bytes:
    received = b""
    while len(received) < size:
        if not (data := connection.recv(size - len(received))):
            raise ConnectionError("the replica closed the connection")
        received += data
    return received


def serving(address: str, *, timeout_s: float = TIMEOUT_S, credentials: Any = None, server_name: str = "") -> bool:
    """Return True if the replica's health service reports that it is serving. ``credentials`` are gRPC's, for TLS."""
    import grpc
    from grpc_health.v1 import health_pb2, health_pb2_grpc

    options: list[tuple[str, Any]] = [("grpc.enable_http_proxy", 0)]
    if credentials is None:
        channel = grpc.insecure_channel(address, options)
    else:
        channel = grpc.secure_channel(address, credentials, [*options, ("grpc.ssl_target_name_override", server_name)])
    with channel:
        try:
            stub: Any = health_pb2_grpc.HealthStub(channel)  # its methods are created at run time
            reply = stub.Check(health_pb2.HealthCheckRequest(), timeout=timeout_s)
        except grpc.RpcError as error:
            print(error.details())
            return False
    return bool(reply.status == health_pb2.HealthCheckResponse.SERVING)


def _is_serving_over_tls(address: str, settings: ReplicaSettings) -> bool:
    """Trust only the replica's own certificate. For mutual TLS, present SYNOD_TLS_CERTIFICATE, or else that one."""
    if sys.flags.no_site:
        import site

        site.main()
    import grpc
    from cryptography import x509

    own = settings.get("security.client.certificate")
    chain = _read(own)
    leaf = x509.load_pem_x509_certificate(chain)
    alternatives = [each.value for each in leaf.extensions if isinstance(each.value, x509.SubjectAlternativeName)]
    names = [*(name.value for each in alternatives for name in each), *(part.value for part in leaf.subject)]
    key = certificate = None
    if settings.get("security.client.authority"):
        certificate = _read(settings.get("tls.certificate") or own)
        key = _read(settings.get("tls.key") or settings.get("security.client.key"))
    credentials = grpc.ssl_channel_credentials(chain, key, certificate)
    return serving(address, credentials=credentials, server_name=str(names[0]).replace("*", "any"))


def main() -> int:
    """Check the container's replica or console, and return the exit status."""
    console = "--console" in sys.argv[1:]
    addresses = [word for word in sys.argv[1:] if word != "--console"]
    if len(addresses) > 1 or (console and not addresses) or any(word.startswith("-") for word in addresses):
        print(__doc__)
        return 0 if {"-h", "--help"} & set(addresses) else 2
    try:
        command = os.fsdecode(_read(MAIN_COMMAND_LINE)).split("\0")
    except OSError:
        command = []
    try:
        if console:
            return not is_console_ready(addresses[0])
        return not is_replica_ready("".join(addresses), ReplicaSettings(command, os.environ))
    except (OSError, ValueError) as error:
        print(error)
        return 1


if __name__ == "__main__":
    sys.exit(main())
