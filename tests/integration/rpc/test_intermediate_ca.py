"""Every kind of TLS client trusts a CA file with only an intermediate, and refuses what its sibling has issued."""

import asyncio
import datetime as dt
from contextlib import nullcontext

import grpc
import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from replica.rpc import Channel, RpcError, TlsFiles
from replica.rpc.tls import HTTP1, Contexts
from replica.system.https import trust_intermediates
from synod.filestore.http_connections import HttpConnections, RequestFailed

from .tls_support import serving

METHOD = "/tests.IdentityService/Am"

pytestmark = pytest.mark.parametrize("issuer", ["trusted", "sibling"])


def issue(name, issuer=None):
    key, now = ec.generate_private_key(ec.SECP256R1()), dt.datetime.now(dt.UTC)
    subject, day = x509.Name.from_rfc4514_string(f"CN={name}"), dt.timedelta(days=1)
    signer, signing_key = (issuer[0].subject, issuer[1]) if issuer else (subject, key)
    builder = x509.CertificateBuilder(
        signer, subject, key.public_key(), x509.random_serial_number(), now - day, now + day
    )
    builder = builder.add_extension(x509.BasicConstraints(name != "localhost", None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    return builder.sign(signing_key, hashes.SHA256()), key


@pytest.fixture
def files(tmp_path):
    """The TLS files of a leaf with its whole chain, by issuer. All of them trust only the first intermediate."""
    root, made = issue("root"), {}
    for name in ("trusted", "sibling"):
        intermediate = issue(name, root)
        leaf = issue("localhost", intermediate)
        chain = [certificate.public_bytes(Encoding.PEM) for certificate, _ in (leaf, intermediate, root)]
        (tmp_path / name).write_bytes(chain[1])
        own = tmp_path / f"{name}-leaf"
        own.write_bytes(b"".join(chain) + leaf[1].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        made[name] = TlsFiles(certificate=str(own), key=str(own), authority=str(tmp_path / "trusted"))
    return made


def refusing_sibling(issuer, error):
    return pytest.raises(error) if issuer == "sibling" else nullcontext()


def one_way(files):
    return TlsFiles(certificate=files.certificate, key=files.key)


async def test_both_ends_of_the_rpc_engine(files, issuer):
    for server, client in ((issuer, "trusted"), ("trusted", issuer)):
        async with serving(files[server]) as address, Channel(address, tls=files[client]) as channel:
            with refusing_sibling(issuer, RpcError):
                assert b"localhost" in await channel.unary_unary(METHOD)(b"")


async def test_grpcio_which_the_commands_use(files, issuer, tmp_path):
    credentials = grpc.ssl_channel_credentials((tmp_path / "trusted").read_bytes())
    async with serving(one_way(files[issuer])) as address:
        channel = grpc.secure_channel(address, credentials, [("grpc.enable_http_proxy", 0)])
        with channel, refusing_sibling(issuer, grpc.RpcError):
            assert await asyncio.to_thread(channel.unary_unary(METHOD), b"") == b""


async def test_https_to_an_identity_provider_and_to_a_console(files, issuer):
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 204 No Content\r\n\r\n")
        writer.transport.abort()

    def fetch(address, ca_file):
        with trust_intermediates(requests.Session()) as session, refusing_sibling(issuer, requests.exceptions.SSLError):
            session.trust_env = False
            assert session.get(f"https://{address}", verify=ca_file).status_code == 204
        with refusing_sibling(issuer, RequestFailed) as raised:
            assert HttpConnections(ca_file).request("GET", f"https://{address}", {}).status == 204
        assert not (raised and raised.value.is_transient)

    context = Contexts(one_way(files[issuer]), server=True, protocols=[HTTP1]).current()
    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context) as server:
        await asyncio.to_thread(fetch, f"localhost:{server.sockets[0].getsockname()[1]}", files[issuer].authority)
