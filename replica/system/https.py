"""Makes `requests` trust every certificate of a CA file. Before Python 3.13, it trusts only the self-signed ones."""

from __future__ import annotations

import ssl
from typing import Any, TypeVar

from replica.extras import extra

with extra("oidc"):
    import requests
    from requests.adapters import HTTPAdapter

S = TypeVar("S", bound=requests.Session)


class _PartialChainAdapter(HTTPAdapter):
    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        if not isinstance(verify, str):
            return host, pool
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # urllib3 loads the file into it
        context.hostname_checks_common_name = False  # as in urllib3's own contexts
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        return host, {**pool, "ssl_context": context}


def trust_intermediates(session: S) -> S:
    """Let an intermediate CA in the file that a request names as ``verify`` end a chain. Return ``session``."""
    session.mount("https://", _PartialChainAdapter())
    return session
