"""Tests of ``synod member``, ``leader`` and ``drain`` with ``--endpoints``, on a manually started cluster."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from deploy.administration import admin
from deploy.administration.members import Members
from deploy.health import serving
from replica.client import connect
from replica.wire.v1 import admin_pb2
from synod.cli import main
from tests.support.nodes import LONG_ELECTION_TIMEOUTS, free_addresses

pytestmark = pytest.mark.heavy

TIMEOUT_S = 60.0


def synod(*arguments: str) -> Result:
    return CliRunner().invoke(main, arguments, prog_name="synod")


def done(*arguments: str) -> str:
    result = synod(*arguments)
    assert result.exit_code == 0, result.output
    return result.output


class ManualCluster:
    """Replicas as processes, started as an operator does."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.at: dict[int, tuple[str, str]] = {}

    @property
    def endpoints(self) -> str:
        return ",".join(client for _, client in self.at.values())

    def start(self, replica: int, how: str) -> None:
        members = ",".join(f"{each}={peer}/{client}" for each, (peer, client) in self.at.items())
        peer, client = self.at[replica]
        with (self.folder / f"log-{replica}").open("wb") as log:
            self.processes[replica] = subprocess.Popen(
                [
                    *(sys.executable, "-m", "synod.cli", "serve", how, "--cluster", "by-hand", "--members", members),
                    *("--replica", str(replica), "--data", str(self.folder / f"data-{replica}")),
                    *("--set", f"listen.peer={peer}", "--set", f"listen.client={client}", "--set", "log.format=json"),
                    *("--set", f"protocol.options={LONG_ELECTION_TIMEOUTS}"),
                ],
                stdout=subprocess.DEVNULL,
                stderr=log,
                env={name: value for name, value in os.environ.items() if not name.startswith("SYNOD_")},
            )

    def audited(self, action: str) -> list[dict[str, str]]:
        """Return all replicas' audit log entries for ``action``."""
        lines = [json.loads(line) for path in self.folder.glob("log-*") for line in path.read_text().splitlines()]
        return [line for line in lines if line["event"] == "audit" and line["action"] == action]


@pytest.fixture
def manual(tmp_path: Path) -> Iterator[ManualCluster]:
    found = ManualCluster(tmp_path)
    addresses = iter(free_addresses(6))
    found.at = {replica: (next(addresses), next(addresses)) for replica in (1, 2, 3)}
    try:
        for replica in found.at:
            found.start(replica, "--bootstrap")
        for _, client in found.at.values():
            Members([client]).wait_ready(client, TIMEOUT_S)
        yield found
    finally:
        for process in found.processes.values():
            process.kill()
            process.wait()


@pytest.mark.slow
def test_a_member_is_replaced_through_its_own_address(manual: ManualCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    leaving, replace_member = manual.at[3][1], admin.replace_member
    peer, client = manual.at[4] = tuple(free_addresses(2))
    manual.start(4, "--join")

    def replace_and_wait(address, request, **options):  # the replica stops by itself, but a moment later
        reply = replace_member(address, request, **options)
        manual.processes[3].wait(TIMEOUT_S)
        return reply

    monkeypatch.setattr(admin, "replace_member", replace_and_wait)
    arguments = ("member", "replace", "3", "--endpoints", leaving, "--client", client, "--peer", peer)
    replaced = synod(*arguments, "--wait")  # the new replica is still starting
    assert replaced.exit_code == 0, replaced.output
    del manual.at[3]
    assert replaced.output.splitlines()[-1] == f"endpoints: {manual.endpoints}"


@pytest.mark.timeout(300)
def test_members_are_changed_by_the_addresses_of_the_replicas(manual: ManualCluster) -> None:
    with connect(manual.endpoints, timeout_s=TIMEOUT_S) as store:
        store.put("key", "value")
    first = manual.endpoints.split(",")[0]
    members = json.loads(done("member", "list", "--endpoints", first, "--json"))
    assert [each["replica"] for each in members["members"]] == [1, 2, 3]

    peer, client = free_addresses(2)
    newcomer = ("--client", client, "--peer", peer)
    early = synod("member", "add", "--endpoints", first, *newcomer)
    assert early.exit_code == 1
    assert "Waiting" not in early.output
    assert "start it first" in early.output
    assert "serve --join --cluster by-hand --replica 4" in early.output
    manual.at[4] = peer, client
    manual.start(4, "--join")
    deadline = time.monotonic() + TIMEOUT_S
    while (added := synod("member", "replace", "2", "--endpoints", first, *newcomer)).exit_code:
        assert "does not answer" in added.output
        assert time.monotonic() < deadline
    assert "replica 4 has replaced replica 2" in added.output
    assert client in added.output.splitlines()[-1]
    assert manual.processes[2].wait(TIMEOUT_S) == 4, "it stops by itself, with the status that says why"
    assert "not a member" in synod("member", "remove", "2", "--endpoints", first).output
    assert "there are 2" in done("member", "remove", "3", "--endpoints", first)
    with connect(f"{first},{client}", timeout_s=TIMEOUT_S) as store:
        item = store.get("key")
        assert item is not None
        assert item.value == b"value"
    leader = Members([first]).leader()[1]
    with pytest.raises(admin.AdminError, match="replica 99 is not a member"):
        admin.replace_member(leader, admin_pb2.ReplaceMemberRequest(remove=99))
    changes = manual.audited("ReplaceMember")
    assert {"done", "refused"} == {line["outcome"].split(":")[0] for line in changes}
    assert all(line["by"].startswith("host ") for line in changes)


@pytest.mark.timeout(300)
def test_leadership_moves_and_a_drained_replica_redirects_its_clients(manual: ManualCluster) -> None:
    here = ("--endpoints", manual.endpoints)
    with connect(manual.endpoints, timeout_s=TIMEOUT_S) as store:
        store.put("key", "value")
        for replica in (1, 2, 3):
            assert f"replica {replica} leads" in done("leader", "move", str(replica), *here)
        drained = done("drain", "leader", *here).splitlines()
        assert drained[0] == "replica 3 is drained"
        assert drained[1] in {"replica 1 leads", "replica 2 leads"}
        assert not serving(manual.at[3][1])
        assert admin.status(manual.at[3][1]).drained
        store.put("key", "again")  # through a stream to another
        assert synod("leader", "move", "3", *here).exit_code == 1
        done("drain", "3", "--undo", *here)
        assert "replica 3 leads" in done("leader", "move", "3", *here)
        store.put("key", "at last")
