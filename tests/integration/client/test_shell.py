"""Tests of `synod watch`, `synod lease` and `synod lock`, and of watches and locks across a fork."""

import json
import os
import re
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from click.testing import CliRunner, Result

from replica.client import LeaseLost, LockLost, Store, connect
from synod.cli import main
from synod.cli.coordination import COMPACTED
from tests.support.replica_process import replica_process


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory) -> Iterator[str]:
    with replica_process(tmp_path_factory.mktemp("replica")) as endpoint:
        yield endpoint


@pytest.fixture
def store(endpoint) -> Iterator[Store]:
    with connect(endpoint, timeout_s=60) as store:
        yield store


@pytest.fixture
def synod(endpoint) -> Callable[..., Result]:
    def run(*arguments: str) -> Result:
        return CliRunner().invoke(main, arguments, env={"SYNOD_ENDPOINTS": endpoint})

    return run


def test_changes_are_printed_as_they_come(synod, store):
    first = store.put("shown/a", "one").revision
    store.put("shown/b", b"\xff\n")
    store.delete("shown/a")
    result = synod("watch", "shown/", "--revision", str(first), "--count", "3", "--previous")
    assert result.exit_code == 0
    assert result.stdout.splitlines() == [
        f"{first}\tput\tshown/a\tone",
        f"{first + 1}\tput\tshown/b\t\\xff\\n",
        f"{first + 2}\tdelete\tshown/a\twas one",
    ]
    result = synod("watch", "--key", "shown/a", "--revision", str(first), "--count", "2", "--json")
    put, deletion = map(json.loads, result.stdout.splitlines())
    assert put["events"][0]["value"] == "one"
    assert deletion == {"revision": first + 2, "events": [{"event": "delete", "key": "shown/a"}]}


def test_a_compacted_watch_names_the_revision_to_resume_from(synod, store):
    revision = store.put("gone", "1").revision
    store.put("gone", "2")
    store.compact(revision)
    result = synod("watch", "--revision", str(revision), "--count", "1", "--json")
    assert result.exit_code == COMPACTED
    facts = json.loads(result.stderr.splitlines()[-1])
    assert (facts["error"], facts["revision"], facts["may_have_taken_effect"]) == ("Compacted", revision + 1, False)


@pytest.mark.parametrize("command", ["revoke", "ttl", "keep-alive"])
@pytest.mark.parametrize("given", ["19e69764e6f4abc5", "0x19e69764e6f4abc5"])
def test_a_hexadecimal_lease_id_is_rejected_with_its_decimal_form(command, given):
    result = CliRunner().invoke(main, ["lease", command, given])
    assert result.exit_code == 2
    assert "pass 1866345555218967493." in result.stderr


@pytest.mark.parametrize("command", [["revoke"], ["ttl"], ["keep-alive", "--once"]])
def test_a_lease_id_that_is_padded_like_etcdctls_is_refused(synod, command):
    synod("lease", "grant", "60", "--id", "9010")  # it may exist already
    result = synod("lease", *command, "0000000000009010", "--json")
    assert result.exit_code == 2
    assert f"without leading zeros. If 0000000000009010 is from etcdctl, pass {0x9010}." in result.stderr
    assert synod("lease", "revoke", "9010").exit_code == 0


@pytest.mark.parametrize(("given", "lease"), [("0000000000000009", 9), ("09000", 9000), ("1" * 16, int("1" * 16))])
def test_other_lease_ids_of_digits_are_decimal(synod, given, lease):
    synod("lease", "grant", "60", "--id", str(lease))  # it may exist already
    assert json.loads(synod("lease", "ttl", given, "--json").stdout)["lease"] == lease
    revoked = synod("lease", "revoke", given)
    assert (revoked.exit_code, revoked.stderr) == (0, "")


def test_a_compaction_in_the_future_names_the_revision_to_use(synod):
    result = synod("compact", str(10**9))
    assert result.exit_code == 5
    assert "`synod status`" in result.stderr


def test_leases_from_the_shell(synod, store):
    granted = synod("lease", "grant", "60")
    lease = granted.stdout.strip()
    assert granted.exit_code == 0
    store.put("leased", "", lease=int(lease))
    assert f"{lease}\t60 s\t" in synod("lease", "list").stdout
    told = json.loads(synod("lease", "ttl", lease, "--json").stdout)
    assert (told["lease"], told["ttl_s"], told["keys"]) == (int(lease), 60.0, ["leased"])
    assert 0 < told["remaining_s"] <= 60
    assert synod("lease", "keep-alive", lease, "--once").exit_code == 0
    assert synod("lease", "revoke", lease).stdout == "removed 1\n"
    assert synod("get", "leased").exit_code == 3
    for command in ("revoke", "ttl", "keep-alive"):
        result = synod("lease", command, lease)
        assert result.exit_code == 3
        assert "no lease" in result.stderr
        assert "`synod lease list`" in result.stderr
    assert synod("lease", "grant", "60", "--id", "4711").exit_code == 0
    assert synod("lease", "grant", "60", "--id", "4711").exit_code == 4
    assert synod("lease", "grant", "0").exit_code == 2


def test_the_example_in_the_help_attaches_a_key_to_a_lease(synod, store):
    (example,) = re.findall("`synod (put --lease ID)`", synod("lease", "--help").stdout)
    with store.lease(600) as lease:
        assert synod(*example.replace("ID", str(lease.id)).split(), "workers/a", "busy").exit_code == 0
        assert store.get("workers/a").lease == lease.id


def test_a_command_runs_while_a_lock_is_held(synod, store, tmp_path):
    shown = "import os; print(os.environ['SYNOD_LOCK_TOKEN'], os.environ['SYNOD_LOCK_KEY'], file=open({!r}, 'w'))"
    path = tmp_path / "shown"
    result = synod("lock", "shell", "--", sys.executable, "-c", shown.format(str(path)))
    assert result.exit_code == 0, result.output
    token, key = path.read_text().split()
    assert key.startswith("locks/shell/")
    with store.lock("shell") as lock:
        assert lock.token > int(token)
        busy = synod("lock", "shell", "--wait", "0.1", "--", "true")
        assert (busy.exit_code, "held by others" in busy.stderr) == (5, True)
    assert synod("lock", "shell", "--", sys.executable, "-c", "raise SystemExit(17)").exit_code == 17
    assert synod("lock", "shell", "--", "no such program").exit_code == 2
    assert store.count("locks/shell/") == 0


def in_child(work: Callable[[], Any]) -> str:
    """Return the result of ``work`` in a forked process."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.write(writer, repr(work()).encode())
        except BaseException as error:  # noqa: BLE001 - the child reports any failure
            os.write(writer, f"failed: {error!r}".encode())
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as said:
        answer = said.read().decode()
    os.waitpid(child, 0)
    return answer


@pytest.mark.heavy
def test_a_forked_child_inherits_watches_but_no_locks(store):
    lease = store.lease(30)
    lock = store.lock("forked")
    token = lock.acquire()
    watch = store.watch("forked/")
    watch.begin()
    store.put("forked/1", "")

    def work() -> Any:
        seen = [watch.next(timeout_s=30).events[0].key]
        refused = []
        for check, kind in ((lease.check, LeaseLost), (lock.check, LockLost)):
            try:
                check()
            except kind:
                refused.append(kind.__name__)
        store.put("forked/2", "by the child")
        return seen, refused, watch.next(timeout_s=30).events[0].value

    outcome: list[str] = []
    # Not on the main thread, where nothing is wrong with forking, but the test's own loop may be gRPC's.
    thread = threading.Thread(target=lambda: outcome.append(in_child(work)))
    thread.start()
    thread.join()
    assert outcome == [repr(([b"forked/1"], ["LeaseLost", "LockLost"], b"by the child"))]
    assert [watch.next(timeout_s=30).events[0].key for _ in range(2)] == [b"forked/1", b"forked/2"]
    assert (lease.held, lock.token) == (True, token)
    lock.transaction([])
    lock.release()
    lease.revoke()
