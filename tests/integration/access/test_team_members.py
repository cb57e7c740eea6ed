"""`synod team add-member` prints every password that may have been set."""

import asyncio

from click.testing import CliRunner

from replica.client import Auth, MaybeCommitted
from synod.cli import main
from tests.support.nodes import nodes


async def test_a_password_is_printed_if_the_answer_to_its_creation_is_lost(tmp_path, monkeypatch):
    passwords = []

    def lose_the_answer(_auth, _name, password):
        passwords.append(password)
        raise MaybeCommitted("no answer")

    async with nodes(tmp_path, 1, protocol__name="null") as cluster:
        await cluster.start()
        await cluster.ready()
        endpoints = f"--endpoints {cluster.members[1][1]}"
        await asyncio.to_thread(CliRunner().invoke, main, f"team add vision {endpoints}")
        monkeypatch.setattr(Auth, "add_user", lose_the_answer)
        result = await asyncio.to_thread(CliRunner().invoke, main, f"team add-member vision ada {endpoints}")
    assert (result.exit_code, f"ada: not added, password {passwords[0]}" in result.stdout) == (6, True)
