"""What a person's programs need to reach the store: lines for a POSIX shell, and the CA certificates."""

from __future__ import annotations

import shlex
from typing import Final, NamedTuple

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from synod.console.settings import Settings
from synod.console.web.certificates import read_certificates
from synod.console.web.teams import TEAMS_PATH, public_url_of

CA_FILE: Final = "synod-ca.pem"
CA_PATH: Final = f"/account/{CA_FILE}"


class ClientSetup(NamedTuple):
    """The lines to paste for each client."""

    synod: str
    mlflow: str
    needs_ca: bool
    has_mutual_tls: bool


def client_setup(request: Request, team: str, token: str) -> ClientSetup:
    """Return the lines for a team's store or, without a team, for the console's. The token may be empty."""
    settings: Settings = request.app.state.settings
    url = public_url_of(request)
    synod = _exports(
        SYNOD_ENDPOINTS=settings.public_endpoints or settings.endpoints,
        SYNOD_CONSOLE=url,
        SYNOD_PREFIX=team or settings.prefix,
        SYNOD_TOKEN=token,
    )
    mlflow = _exports(MLFLOW_TRACKING_URI=f"{url}{TEAMS_PATH}/{team}" if team else url, MLFLOW_TRACKING_TOKEN=token)
    if settings.tls_authority:
        synod.append(f'export SYNOD_TLS_AUTHORITY="$HOME/{CA_FILE}"')
    if settings.public_ca_file:
        mlflow.append(f'export MLFLOW_TRACKING_SERVER_CERT_PATH="$HOME/{CA_FILE}"')
    if token:  # MLflow's client prefers a password
        mlflow.append("unset MLFLOW_TRACKING_USERNAME MLFLOW_TRACKING_PASSWORD")
    return ClientSetup(
        "\n".join(synod),
        "\n".join(mlflow),
        needs_ca=bool(settings.tls_authority or settings.public_ca_file),
        has_mutual_tls=bool(settings.tls_certificate),
    )


async def download_ca(request: Request) -> Response:
    """Send the certificates of the replicas' CA and of the console's."""
    settings: Settings = request.app.state.settings
    certificates = read_certificates(settings.tls_authority) + read_certificates(settings.public_ca_file)
    if not certificates:
        raise HTTPException(404, "This console knows no private CA")
    return Response(b"".join(dict.fromkeys(certificates)), media_type="application/octet-stream")


def _exports(**variables: str) -> list[str]:
    return [f"export {name}={shlex.quote(value)}" for name, value in variables.items() if value]
