"""A cluster with TLS, teams and single sign-on, and readers of the account page."""

import html
import re
import subprocess
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

from deploy.security.certificates import CertificateAuthority
from replica.access.passwords import password_token
from replica.access.teams import maintainer_role, protected_keys, team_keys
from replica.client import Unauthenticated, connect_async
from tests.integration.access.support import add_team, add_user
from tests.support.nodes import nodes

PINS = protected_keys(team_keys("vision"))
"""Keys that only a maintainer may write."""


@asynccontextmanager
async def company(directory, provider=None):
    """The teams vision and speech. The local user ann maintains vision, as does the provider's group ``leads``."""
    ca = CertificateAuthority(directory / "certificates")
    files = ca.replica(1, ("127.0.0.1", "localhost"))
    config = {"security__client__certificate": str(files.certificate), "security__client__key": str(files.key)}
    (keys := directory / "cookie.key").write_text("k" * 32)
    settings = {"cookie_key_file": str(keys), "tls_authority": str(files.authority)}
    if provider:
        (secret := directory / "client.secret").write_text(provider.client_secret + "\n")
        settings |= {"oidc_issuer": provider.issuer, "oidc_client_id": "synod", "oidc_ca_file": provider.ca_file}
        settings |= {"oidc_client_secret_file": str(secret)}
        config |= {
            "security__oidc__issuer": provider.issuer,
            "security__oidc__client_id": "synod",
            "security__oidc__authority": provider.ca_file,
            "security__oidc__groups": ["leads=vision:maintainer", "ml-{team}={team}:writer"],
        }
    async with nodes(directory, 1, **config) as cluster:
        await cluster.start()
        await cluster.ready()
        address = cluster.members[1][1]
        connect = partial(connect_async, address, tls_authority=str(files.authority), timeout_s=60)
        async with connect() as store:
            await add_user(store.auth, "root", "read", "")
            await add_team(store, "vision", "ann")
            await add_team(store, "speech")
            await store.auth.add_role(maintainer_role("vision"), explicit=True)
            await store.auth.grant_permission(maintainer_role("vision"), "readwrite", prefix=PINS)
            await store.auth.grant_role("ann", maintainer_role("vision"))
            await store.auth.enable()
        async with connect(token=password_token("root", "secret")) as admin:
            yield SimpleNamespace(address=address, connect=connect, admin=admin, settings=settings, ca=ca)


async def access_of(site, token):
    """Return what the cluster lets a credential do in the team vision."""
    try:
        async with site.connect(token=token) as store:
            rights = (await store.auth.whoami()).rights
    except Unauthenticated:
        return "invalid"
    if rights.writable.contains(PINS.encode()):
        return "maintain"
    if rights.writable.contains(b"teams/vision/"):
        return "write"
    return "read" if rights.readable.contains(b"teams/vision/") else "none"


def text_of(page, attribute):
    """Return the text of the element that has an attribute."""
    found = re.search(f"{attribute}[^>]*>([^<]*)<", page.text)
    assert found, page.text
    return html.unescape(found[1])


def credential_of(client):
    """Return the credential behind a console client's cookie."""
    (cookie,) = client.cookies.values()
    return client.app.state.visitors._sessions.find(cookie).token


def paste(lines, home):
    """Return the clients' variables after a shell has run the lines."""
    output = subprocess.check_output(["sh", "-ec", f"{lines}\nenv"], env={"HOME": str(home)}, cwd=home, text=True)
    return dict(re.findall(r"^((?:SYNOD|MLFLOW)_\w+)=(.*)$", output, re.MULTILINE))
