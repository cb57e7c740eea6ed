"""Container health check of a replica or a console. Exits with 0 if it can serve, and 1 otherwise.

    python deploy/health.py ADDRESS
    python deploy/health.py --console ADDRESS

A replica without TLS is asked through the gRPC health service at ADDRESS. One with TLS is asked for ``/readyz`` on its
metrics listener, which needs no certificate. If it has none, the health service is called over TLS.

The image contains this as a standalone file that imports nothing from Synod, because it runs every few seconds in every
container. So it reads the few settings that it needs itself, from the same sources as the container's replica.
"""

from __future__ import annotations

import argparse
import os
import ssl
import sys
import tomllib
from collections.abc import Mapping, Sequence
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final

TIMEOUT_S: Final = 3.0

MAIN_COMMAND_LINE: Final = Path("/proc/1/cmdline")


class ReplicaSettings:
    """Looks up a replica's settings in its flags, then its environment, then its configuration file."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--config", "-c")
        parser.add_argument("--set", action="append", default=[])
        flags, _ = parser.parse_known_args(command[command.index("serve") :] if "serve" in command else [])
        self._flags = dict(setting.partition("=")[::2] for setting in flags.set)
        self._environment = environment
        self._file = tomllib.loads(Path(flags.config).read_text(encoding="utf-8-sig")) if flags.config else {}

    def get(self, path: str) -> str:
        """Return a setting such as ``listen.metrics``; empty if it is not set."""
        value: Any = self._file
        for name in path.split("."):
            value = value.get(name, {})
        variable = f"SYNOD_{path.replace('.', '_').upper()}"
        return str(self._flags.get(path, self._environment.get(variable, value or "")))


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


def is_replica_ready(address: str, settings: ReplicaSettings) -> bool:
    """Return True if the replica with this client address can serve."""
    if not settings.get("security.client.certificate"):
        return serving(address)
    host, _, port = settings.get("listen.metrics").rpartition(":")
    if port in {"", "0"}:
        return _is_serving_over_tls(address, settings)
    host = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}.get(host, host)  # noqa: S104
    return _is_ok(HTTPConnection(f"{host}:{port}", timeout=TIMEOUT_S), "/readyz")


def is_console_ready(address: str) -> bool:
    """Return True if the console can serve, whether it speaks HTTP or HTTPS."""
    try:
        return _is_ok(HTTPConnection(address, timeout=TIMEOUT_S), "/ready")
    except (ConnectionError, HTTPException):
        # The check sends no secret, and the certificate need not name the loopback address.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return _is_ok(HTTPSConnection(address, timeout=TIMEOUT_S, context=context), "/ready")


def _is_ok(connection: HTTPConnection, path: str) -> bool:
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        print(response.read(1024).decode(errors="replace").strip())
        return response.status == 200
    finally:
        connection.close()


def _is_serving_over_tls(address: str, settings: ReplicaSettings) -> bool:
    """Trust only the replica's own certificate. For mutual TLS, present SYNOD_TLS_CERTIFICATE, or else that one."""
    import grpc
    from cryptography import x509

    own = settings.get("security.client.certificate")
    chain = Path(own).read_bytes()
    leaf = x509.load_pem_x509_certificate(chain)
    alternatives = [each.value for each in leaf.extensions if isinstance(each.value, x509.SubjectAlternativeName)]
    names = [*(name.value for each in alternatives for name in each), *(part.value for part in leaf.subject)]
    key = certificate = None
    if settings.get("security.client.authority"):
        certificate = Path(settings.get("tls.certificate") or own).read_bytes()
        key = Path(settings.get("tls.key") or settings.get("security.client.key")).read_bytes()
    credentials = grpc.ssl_channel_credentials(chain, key, certificate)
    return serving(address, credentials=credentials, server_name=str(names[0]).replace("*", "any"))


def main() -> int:
    """Check the container's replica or console, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--console", action="store_true")
    parser.add_argument("address")
    arguments = parser.parse_args()
    try:
        command = os.fsdecode(MAIN_COMMAND_LINE.read_bytes()).split("\0")
    except OSError:
        command = []
    try:
        if arguments.console:
            return not is_console_ready(arguments.address)
        return not is_replica_ready(arguments.address, ReplicaSettings(command, os.environ))
    except (OSError, ValueError, HTTPException) as error:
        print(error)
        return 1


if __name__ == "__main__":
    sys.exit(main())
