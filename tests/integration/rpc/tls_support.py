"""The helpers that `test_tls` shares with other tests."""

import contextlib

import grpc

from replica.rpc import Server

from .services import EchoService


class IdentityService:
    """Responds with the names in the client's certificate."""

    def __init__(self):
        self.handler = grpc.method_handlers_generic_handler(
            "tests.IdentityService", {"Am": grpc.unary_unary_rpc_method_handler(self.am)}
        )

    async def am(self, _request, context):
        facts = context.auth_context()
        return b",".join([*facts.get("x509_common_name", ()), *facts.get("x509_subject_alternative_name", ())])


@contextlib.asynccontextmanager
async def serving(tls):
    server = Server()
    server.add_generic_rpc_handlers((EchoService().handler(), IdentityService().handler))
    try:
        yield f"localhost:{await server.listen('127.0.0.1:0', tls)}"
    finally:
        await server.stop()
