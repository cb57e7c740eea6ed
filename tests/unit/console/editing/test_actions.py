"""The console's write actions, and their protection against cross-site requests."""

import pytest

from tests.unit.console.editing.actions_support import form_key, model

pytestmark = pytest.mark.heavy


async def test_a_form_sets_and_removes_an_alias(console):
    made = await model(console)
    key = await form_key(console, f"/artifacts/{made.id}")
    response = await console.post(f"/change/{made.id}/alias", data={"form_key": key, "alias": "production"})
    assert response.status_code == 303
    assert await console.md.aliases() == {"production": made.id}
    await console.post(f"/change/{made.id}/remove-alias", data={"form_key": key, "alias": "production"})
    assert await console.md.aliases() == {}


async def test_tags_and_notes_are_set_removed_and_escaped(console):
    made = await model(console)
    path = f"/artifacts/{made.id}"
    key = await form_key(console, path)
    for what, fields in [
        ("tag", {"name": "stage", "value": "<b>first</b>"}),
        ("tag", {"name": "old", "value": "x"}),
        ("remove-tag", {"name": "old"}),
        ("note", {"text": "two\r\n</textarea><script>lines"}),
    ]:
        assert (await console.post(f"/change/{made.id}/{what}", data={"form_key": key, **fields})).status_code == 303
    assert await console.md.tags(made) == {"note": "two\n</textarea><script>lines", "stage": "<b>first</b>"}
    page = (await console.get(path)).text
    assert "&lt;b&gt;first" in page
    assert "&lt;/textarea&gt;&lt;script&gt;lines" in page
    await console.post(f"/change/{made.id}/note", data={"form_key": key, "text": " "})
    assert await console.md.tags(made) == {"stage": "<b>first</b>"}


async def test_names_with_line_breaks_can_be_removed_despite_crlf(console):
    made = await model(console)
    await console.md.tag(made, {"two\nlines": "x"})
    await console.md.alias("first\nsecond", made)
    key = await form_key(console, f"/artifacts/{made.id}")
    for what, field, name in (("tag", "name", "two\r\nlines"), ("alias", "alias", "first\r\nsecond")):
        response = await console.post(f"/change/{made.id}/remove-{what}", data={"form_key": key, field: name})
        assert response.status_code == 303
    assert await console.md.tags(made) == {}
    assert await console.md.aliases() == {}


async def test_an_artifact_can_be_unarchived(console):
    made = await model(console)
    await console.md.archive(made)
    key = await form_key(console, f"/artifacts/{made.id}")
    await console.post(f"/change/{made.id}/unarchive", data={"form_key": key})
    assert (await console.md.get(made)).state == "LIVE"


async def test_archiving_twice_is_rejected(console):
    made = await model(console)
    key = await form_key(console, f"/artifacts/{made.id}")
    assert (await console.post(f"/change/{made.id}/archive", data={"form_key": key})).status_code == 303
    assert (await console.md.get(made)).state == "ARCHIVED"
    again = await console.post(f"/change/{made.id}/archive", data={"form_key": key})
    assert again.status_code == 409
    assert "it had no effect" in again.text


@pytest.mark.parametrize(
    ("headers", "data"),
    [
        ({}, {}),
        ({}, {"form_key": "0" * 64}),
        ({"origin": "http://elsewhere.example"}, None),
        ({"origin": "null"}, None),
        ({"sec-fetch-site": "cross-site"}, None),
        ({"host": "rebound.example:8400"}, None),
    ],
)
async def test_a_cross_site_write_is_rejected(console, headers, data):
    made = await model(console)
    key = await form_key(console, f"/artifacts/{made.id}")
    fields = {"form_key": key} if data is None else data
    response = await console.post(f"/change/{made.id}/archive", data=fields, headers=headers)
    assert response.status_code == 403
    assert (await console.md.get(made)).state == "LIVE"


async def test_a_form_is_bounded(console):
    made = await model(console)
    key = await form_key(console, f"/artifacts/{made.id}")
    response = await console.post(f"/change/{made.id}/alias", data={"form_key": key, "alias": "x" * 100_000})
    assert response.status_code == 413


async def test_an_unknown_host_header_is_rejected(console):
    assert (await console.get("/runs", headers={"host": "rebound.example"})).status_code == 403


async def test_sign_in_does_not_redirect_to_another_site(console):
    page = await console.get("/sign-in?next=//elsewhere.example/")
    assert 'name="next" value="/runs"' in page.text


async def test_every_response_has_the_content_security_policy(console):
    for path in ("/runs", "/nowhere", "/static/console.css", "/curves.json?runs=1"):
        assert "script-src 'self'" in (await console.get(path)).headers["content-security-policy"]
