"""The helpers that `test_conformance` shares with other tests."""

import urllib.error
import urllib.request

from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.alarms_support import call_at
from tests.support.nodes import WAIT_TIMEOUT_S


def http_get(address, path):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        response = opener.open(f"http://{address}{path}", timeout=WAIT_TIMEOUT_S)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


async def etcd(node, method, **fields):
    name = method.partition("/")[2]
    request = getattr(pb, f"{name}Request")(**fields)
    return await call_at(node.config.listen.client, method, request, getattr(pb, f"{name}Response"))
