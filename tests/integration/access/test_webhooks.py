"""A team's webhooks: the console's token, protected aliases, and the removal of the team."""

import asyncio

import pytest

from replica.client import PermissionDenied, connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.teams.usage import owned_prefixes
from synod.metadata.storage.keys import Keys
from synod.metadata.storage.webhook_records import webhook_prefix
from tests.integration.access.support import authorization, console_client
from tests.support.docs import shell_blocks
from tests.support.mlflow_routes import API
from tests.support.webhooks import PROMOTED, create_webhook, definition, receiving, webhook_settings

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


def grant_delivery(team):
    """Return a token with the least rights that a console needs."""
    name = f"{team.name}-webhooks"
    team.admin.run(f"role add {name}")
    team.admin.run(f"role grant-permission {name} read {team.prefix} --prefix")
    team.admin.run(f"role grant-permission {name} readwrite .synod-protected/{team.prefix}webhooks/ --prefix")
    team.admin.run(f"user add {name} --no-password")
    team.admin.run(f"user grant-role {name} {name}")
    return team.admin.store.auth.create_token(name, user=name)


@pytest.mark.parametrize("compacts", [False, True])
async def test_only_a_maintainers_promotion_of_a_protected_alias_is_sent(protected, tmp_path, compacts):
    team, site = protected, protected.site
    with receiving() as receiver:
        settings = webhook_settings(tmp_path, receiver) | {"teams": True}
        async with console_client(site.address, site.root, **settings) as console:
            console.base_url = console.base_url.join(f"/t/{team.name}")
            console.headers.update(authorization(team.maintainer.token))
            for token in (team.writer.token, await asyncio.to_thread(grant_delivery, team)):
                assert "--webhook-token-file" in (await console.post(f"{API}webhooks", json=definition(receiver))).text
                (tmp_path / "webhook-token").write_text(token)
            await create_webhook(console, receiver, PROMOTED)
        async with connect_async(site.address, token=team.writer.token, timeout_s=60) as store:
            with pytest.raises(PermissionDenied):
                await store.delete_range(webhook_prefix(Keys(team.prefix)))
            writer = AsyncMetadata(store, prefix=team.prefix)
            writer.backend.db.guard_registry = None  # as a client from before protected aliases
            await writer.alias("net@production", team.other)
            await writer.alias("net@between", team.good)
            await asyncio.to_thread(team.maintainer.md.alias, "net@production", team.other)
            await writer.alias("net@end", team.good)
            if compacts:
                await asyncio.to_thread(team.admin.store.compact, await writer.revision())
        async with console_client(site.address, site.root, **settings) as console:
            events = await receiver.until("end")
            assert [(data["alias"], data["version"]) for _, data in events] == [("between", "1"), ("production", "2")]
            for member in (team.reader, team.maintainer):
                page = await console.get(f"/t/{team.name}/webhooks", headers=authorization(member.token))
                assert ("net@1 between" in page.text, "thanks" in page.text) == (True, member is team.maintainer)
            await asyncio.to_thread(team.admin.run, f"team remove {team.name} --yes")
    assert await asyncio.to_thread(lambda: [*map(team.admin.store.count, owned_prefixes(team.name))]) == [0, 0]


async def test_the_guides_commands_give_a_console_its_token(protected, tmp_path):
    team, site = protected, protected.site
    for line in shell_blocks("how-to/webhooks.md", "Allow the receiver")[1].splitlines():
        command = line.partition("synod ")[2].removesuffix(" > webhook.token)").replace("md/", team.prefix)
        printed = await asyncio.to_thread(team.admin.cli, command)
        assert printed.exit_code == 0, printed.output
    with receiving() as receiver:
        settings = webhook_settings(tmp_path, receiver, token=printed.stdout) | {"teams": True}
        async with console_client(site.address, site.root, **settings) as console:
            console.base_url = console.base_url.join(f"/t/{team.name}")
            console.headers.update(authorization(team.maintainer.token))
            await create_webhook(console, receiver, PROMOTED)
            await asyncio.to_thread(team.maintainer.md.alias, "net@production", team.other)
            assert await receiver.until("production") == []
