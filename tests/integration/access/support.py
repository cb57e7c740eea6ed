"""Consoles in this process, and what a browser does to sign in."""

import re
from contextlib import asynccontextmanager

import httpx

from replica.access.passwords import parse_password_token
from replica.access.teams import team_prefix, team_roles
from synod.console import Settings, create_app
from synod.metadata import AsyncMetadata


@asynccontextmanager
async def console_client(endpoints, artifacts, **settings):
    """Yield an HTTP client of a new console, which is its ``app``."""
    app = create_app(Settings(endpoints=endpoints, artifacts=str(artifacts), **{"timeout_s": 60, **settings}))
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1") as client,
    ):
        client.app = app
        yield client


async def post_form(client, path, fields):
    """Submit a form with the session's CSRF token."""
    form_key = re.search(r'name="form_key" value="(\w+)"', (await client.get("/sign-in")).text)[1]
    return await client.post(path, data={"form_key": form_key, **fields})


def sign_in_fields(token):
    """Return the sign-in form for a token or a `password_token`."""
    login = parse_password_token(token)
    return {"token": token} if login is None else {"user": login[0], "password": login[1]}


def authorization(token):
    """Return the header that MLflow's client sends."""
    return {"authorization": token if not token or parse_password_token(token) else f"Bearer {token}"}


async def add_user(auth, name, access, prefix):
    """Add a user with the password ``secret``, and a role of the same name."""
    await auth.add_user(name, "secret")
    await auth.add_role(name)
    await auth.grant_permission(name, access, prefix=prefix)
    await auth.grant_role(name, name)


async def add_team(store, name, *members):
    """Create a team's roles and store, and its members, who may write and have the password ``secret``."""
    for role, permission in team_roles(name).items():
        await store.auth.add_role(role)
        await store.auth.grant_permission(role, permission.access, prefix=permission.key)
    await AsyncMetadata(store, prefix=team_prefix(name)).open()
    for member in members:
        await store.auth.add_user(member, "secret")
        await store.auth.grant_role(member, f"{name}-write")


def stand_in_ui(directory):
    """Create the least that passes for the static files of MLflow's web UI, and return its path."""
    directory.mkdir()
    (directory / "index.html").write_text('<script src="static-files/main.js"></script>')
    (directory / "asset-manifest.json").write_text("{}")
    return str(directory)
