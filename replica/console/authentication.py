"""The console's sign-in and sign-out pages, for clusters that require tokens."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from replica.client.errors import InvalidArgument, PermissionDenied, Unauthenticated
from replica.console.forms import local_path, read_form
from replica.console.rendering import render_page
from replica.console.visitors import Visitors


def form(request: Request, *, status: int = 200, problem: str = "") -> Response:
    """Render the sign-in form, which afterwards returns to the requested page."""
    next_path = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    if request.url.path == "/sign-in":
        next_path = local_path(request.query_params.get("next", ""))
    return render_page(request, "sign_in.html", status=status, problem=problem, next=next_path)


async def sign_in(request: Request) -> Response:
    """Show the form (GET), or check the token and start a session (POST)."""
    if request.method == "GET":
        return form(request)
    visitors: Visitors = request.app.state.visitors
    given = await read_form(request)
    next_path = local_path(given.get("next", ""))
    try:
        session_id = await visitors.sign_in(given.get("token", "").strip())
    except (Unauthenticated, PermissionDenied, InvalidArgument) as error:
        return render_page(request, "sign_in.html", status=401, problem=error.reason, next=next_path)
    response = RedirectResponse(next_path, status_code=303)
    visitors.set_cookie(response, session_id, secure=request.url.scheme == "https")
    return response


async def sign_out(request: Request) -> Response:
    """Forget the visitor's token."""
    await read_form(request)
    visitors: Visitors = request.app.state.visitors
    await visitors.sign_out(request.state.visitor.session_id)
    return RedirectResponse("/runs", status_code=303)
