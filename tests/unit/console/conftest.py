"""A console in this process, on a store in this process."""

from types import SimpleNamespace

import httpx
import pytest

from replica.client import connect_async
from synod.console import Settings, create_app
from synod.metadata import AsyncMetadata
from tests.support.rounds import stop_timers
from tests.support.shortcuts import shortcuts

__all__ = ["shortcuts"]


@pytest.fixture(autouse=True)
def no_upkeep(monkeypatch):
    stop_timers(monkeypatch)


@pytest.fixture
async def console(request):
    """``get`` and ``post`` as a browser would, and ``md``, the store that the pages show."""
    store = connect_async("memory:")
    settings = Settings(endpoints="memory:", **getattr(request, "param", {}))
    app = create_app(settings, connect=lambda *_args, **_options: store)
    transport = httpx.ASGITransport(app=app, raise_app_exceptions=True)
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1:8400") as client,
    ):
        yield SimpleNamespace(app=app, get=client.get, post=client.post, client=client, md=AsyncMetadata(store))
