"""Streamed responses release what they read from, however they end."""

import asyncio
from contextlib import suppress

import pytest
from starlette.requests import ClientDisconnect

from synod.console.artifacts.responses import file_response
from synod.console.artifacts.root import ArtifactRoot


@pytest.fixture
def opened(tmp_path, monkeypatch):
    """A root, and the open file that it returns."""
    (tmp_path / "file").write_bytes(b"content")
    root = ArtifactRoot(str(tmp_path))
    with (tmp_path / "file").open("rb") as file:
        monkeypatch.setattr(root, "open", lambda _: (file, 7))
        yield root, file


@pytest.mark.parametrize("during", ["http.response.start", "http.response.body"])
@pytest.mark.parametrize("ending", ["disconnect", "send fails", "cancel"])
async def test_an_interrupted_download_closes_its_file(opened, during, ending):
    root, file = opened
    response, received = await file_response(root, "file"), asyncio.Queue()

    async def send(message):
        if message["type"] != during:
            return
        if ending == "send fails":
            raise BrokenPipeError
        if ending == "cancel":
            task.cancel()
        else:
            received.put_nowait({"type": "http.disconnect"})
        await asyncio.Event().wait()

    task = asyncio.create_task(response({"type": "http", "method": "GET"}, received.get, send))
    with suppress(BrokenPipeError, ClientDisconnect, asyncio.CancelledError):
        await task
    assert file.closed


async def test_a_download_that_is_never_sent_closes_its_file(opened):
    root, file = opened
    await file_response(root, "file")
    await asyncio.get_running_loop().shutdown_default_executor()  # its thread refers to the response
    assert file.closed
