"""A bootstrap marker in the Kubernetes API, where it outlives the loss of all volumes.

The marker is one key of a ConfigMap in the pod's namespace. The replicas create that ConfigMap, and no manifest names
it. It has no owner and no labels, so no re-apply, rollback, uninstall or pruning resets it.

    format  contents
    1       the key ``format``, and an empty key for each marker
"""

from __future__ import annotations

import http.client
import os
import ssl
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

CREDENTIALS: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""Where a pod has its service account's ``token``, its ``namespace`` and the API server's ``ca.crt``."""

FORMAT: Final = "1"

_TIMEOUT_S: Final = 5.0


class KubernetesApiError(OSError):
    """The API server was not reached, or its answer was not the expected one."""


class _Response(msgspec.Struct, frozen=True):
    """The fields of a ``ConfigMap``, and of the ``Status`` that reports a failure."""

    kind: str
    data: dict[str, str] = {}
    reason: str = ""
    message: str = ""


@dataclass(frozen=True, slots=True)
class ConfigMapMarker:
    """The ``key`` of the ConfigMap ``name``. Methods raise `OSError`."""

    name: str
    key: str

    remedy = "let the pod reach the Kubernetes API, with a service account that may get, create and patch the ConfigMap"

    def exists(self) -> bool:
        """Return True if the marker exists. Only the API server's own answer shows that it does not."""
        response = self._request("GET")
        if response.reason == "NotFound":
            return False
        data = _data_of(response)
        if data.get("format", FORMAT) != FORMAT:
            raise KubernetesApiError(f"the ConfigMap has format {data['format']}, and this release reads {FORMAT}")
        return self.key in data

    def create(self) -> None:
        """Create the marker durably."""
        # Server-side apply creates the ConfigMap if necessary, and keeps the keys of other field managers. Unlike a
        # POST, it names the object in the URL, so RBAC can confine the account to this one ConfigMap.
        config_map = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": self.name},
            "data": {"format": FORMAT, self.key: ""},
        }
        _data_of(self._request("PATCH", f"?fieldManager={self.key}", msgspec.json.encode(config_map)))

    def describe_deletion(self) -> str:
        """Return the step by which an operator deletes the marker."""
        return f"run `kubectl delete configmap {self.name} --namespace {_read_credential('namespace')}`"

    def _request(self, method: str, query: str = "", body: bytes | None = None) -> _Response:
        host, port = os.environ.get("KUBERNETES_SERVICE_HOST"), os.environ.get("KUBERNETES_SERVICE_PORT", "")
        if not (host and port.isdecimal()):
            raise KubernetesApiError("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT do not name an API server")
        path = f"/api/v1/namespaces/{_read_credential('namespace')}/configmaps/{self.name}{query}"
        headers = {
            "Authorization": f"Bearer {_read_credential('token')}",  # read each time, because the kubelet renews it
            "Content-Type": "application/apply-patch+yaml",
        }
        context = _tls_context()
        try:
            with closing(http.client.HTTPSConnection(host, int(port), timeout=_TIMEOUT_S, context=context)) as api:
                api.request(method, path, body, headers)
                response = api.getresponse()
                content = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise KubernetesApiError(f"the API server at {host}, port {port}, did not answer: {error}") from error
        try:
            return msgspec.json.decode(content, type=_Response)
        except msgspec.DecodeError:
            raise KubernetesApiError(f"the API server answered {response.status} {response.reason}") from None


def _data_of(response: _Response) -> dict[str, str]:
    if response.kind != "ConfigMap":
        raise KubernetesApiError(f"the API server answered: {response.message}")
    return response.data


def _tls_context() -> ssl.SSLContext:
    """Trust only the cluster's CA, as kubectl does.

    From Python 3.13 on, the default context refuses certificates without key identifiers, which older clusters have.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # ca.crt may be an intermediate CA
    context.load_verify_locations(CREDENTIALS / "ca.crt")
    return context


def _read_credential(name: str) -> str:
    try:
        return (CREDENTIALS / name).read_text("ascii", "ignore").strip()
    except OSError as error:
        raise KubernetesApiError(f"{CREDENTIALS / name}: {error.strerror}") from error
