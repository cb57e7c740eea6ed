"""Saved views: the URLs of tables and comparisons of runs, which all visitors of a store share under names."""

from __future__ import annotations

from typing import Final
from urllib.parse import parse_qsl

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.text.output import natural_key
from synod.console.rendering import build_url, redirect
from synod.console.web.forms import local_path, read_form, referring_path
from synod.metadata import AlreadyExists, AsyncMetadata, InvalidValue
from synod.metadata.objects.properties import validate_name
from synod.metadata.storage.codec import encode
from synod.metadata.storage.saved_views import VIEWS_MAX, SavedView, decode_view
from synod.metadata.storage.transaction import TransactionBuilder

URL_CHARACTERS_MAX: Final = 6000
"""nginx refuses a request line of more than 8 KiB."""

PAGES: Final = ("/runs", "/compare")


async def list_views(metadata: AsyncMetadata) -> list[SavedView]:
    """Return the views by name, as of the newest revision that the connection has seen."""
    (items,) = await metadata.backend.db.fetch_prefixes([metadata.keys.views], metadata.backend.db.newest_revision)
    views = [decode_view(item.value) for item in items]
    return [
        SavedView(each.name, local_path(each.url)) for each in sorted(views, key=lambda each: natural_key(each.name))
    ]


async def save_view(request: Request) -> Response:
    """Save the form's ``url`` under its ``name``. Another view of that name is kept unless it says ``replace``."""
    form = await read_form(request)
    metadata: AsyncMetadata = request.state.visitor.metadata
    name = validate_name("the name of a view", form.get("name", "").strip())
    view, key = SavedView(name, _lasting_url(form.get("url", "/runs"))), metadata.keys.view(name)

    async def build(txn: TransactionBuilder) -> None:
        saved = {item.key: item.value for item in await txn.get_prefix(metadata.keys.views)}
        if key in saved and saved[key] != encode(view) and "replace" not in form:
            raise AlreadyExists(f"another view is called {name!r}: choose another name, or select Replace")
        if key not in saved and len(saved) >= VIEWS_MAX:
            raise InvalidValue(f"a store has at most {VIEWS_MAX} views: delete one first")
        txn.put(key, encode(view))

    await metadata.backend.db.transact("save view", build, reading=True)
    return redirect(request, view.url)


async def delete_view(request: Request) -> Response:
    """Delete the view with the form's ``name``."""
    form = await read_form(request)
    metadata: AsyncMetadata = request.state.visitor.metadata
    key = metadata.keys.view(validate_name("the name of a view", form.get("name", "")))

    async def build(txn: TransactionBuilder) -> None:
        txn.delete(key)

    await metadata.backend.db.transact("delete view", build)
    return redirect(request, referring_path(request))


def _lasting_url(url: str) -> str:
    """Return a page's URL without its page token, which expires with its revision."""
    path, _, query = url.partition("?")
    if path not in PAGES:
        raise HTTPException(400, "Nothing was changed: only a table or a comparison of runs can be saved")
    lasting = build_url(path, [(name, value) for name, value in parse_qsl(query) if name != "page"])
    if len(lasting) > URL_CHARACTERS_MAX:
        raise HTTPException(400, f"Nothing was changed: a view's URL has at most {URL_CHARACTERS_MAX:,} characters")
    return lasting
