"""Promotions that wait for slow copies: none overwrites a later request, and each version is copied once."""

import asyncio
import random
import subprocess
import sys
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from types import SimpleNamespace

import httpx
import pytest

from replica.access.teams import protected_keys
from replica.client import connect_async
from synod.metadata import AsyncMetadata, NotFound, Superseded, WrongState
from synod.metadata.assets import pinned_files
from synod.metadata.assets.models import ModelStore
from synod.metadata.assets.request_order import RequestOrder
from synod.metadata.tracking.artifacts.files import LONG_UPLOAD_BYTES
from tests.integration.access.protected_team import GOOD, OTHER
from tests.integration.console.support import served
from tests.support.mlflow import mlflow_python, run_script
from tests.support.mlflow_routes import API
from tests.support.nodes import eventually
from tests.support.trainings import wait_until

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]

ALIAS = "net@production"


class SlowCopies:
    """Holds each copy of a version until the test lets it finish. A run's model has the number 0."""

    def __init__(self, team, monkeypatch):
        self.team, self.pool = team, ThreadPoolExecutor(8)
        self.gates = {number: threading.Event() for number in range(10)}
        self.begun, self.finished = Counter(), Counter()
        original = pinned_files.copy_version

        def copy_version(version, *arguments):
            number = int(version.version or 0)
            self.begun[number] += 1
            self.gates[number].wait()
            files = original(version, *arguments)
            self.finished[number] += 1
            return files

        monkeypatch.setattr(pinned_files, "copy_version", copy_version)

    def waiting(self):
        """Return the entries in the queues of all jobs, oldest first."""
        items = self.team.admin.store.range(prefix=protected_keys(self.team.prefix) + "l/")
        return sorted(items, key=lambda item: item.create_revision)

    def start(self, call, *arguments, **options):
        """Make a call in the background, and return its future once it waits for a copy."""
        before, future = len(self.waiting()), self.pool.submit(call, *arguments, **options)
        wait_until(lambda: future.done() or len(self.waiting()) > before, "the request waits")
        assert not future.done(), future.result()
        return future

    def finish(self, number, future):
        self.gates[number].set()
        return future.result()

    def close(self):
        for gate in self.gates.values():
            gate.set()
        self.pool.shutdown()


@pytest.fixture
def copies(protected, monkeypatch):
    slow = SlowCopies(protected, monkeypatch)
    yield slow
    slow.close()


def promote(member, number):
    return member.call("POST", "registered-models/alias", name="net", alias="production", version=str(number))


LATER_REQUESTS = {
    "the current version again": (lambda md: md.alias(ALIAS, 3), "net@3"),
    "a move": (lambda md: md.alias(ALIAS, 1), "net@1"),
    "a rollback": (lambda md: md.rollback(ALIAS), "net@1"),
    "a removal": (lambda md: md.alias(ALIAS, None), None),
    "a move after the rule was lifted": (lambda md: (md.unprotect("production"), md.alias(ALIAS, 1)), "net@1"),
}


@pytest.mark.parametrize("name", LATER_REQUESTS)
def test_a_later_request_supersedes_a_promotion_with_a_status_that_mlflow_does_not_retry(protected, copies, name):
    lead, (request, expected) = protected.maintainer, LATER_REQUESTS[name]
    copies.gates[3].set()
    lead.md.alias(ALIAS, protected.writer.log(GOOD))
    abandoned = copies.start(promote, lead, 2)
    request(lead.md)
    response = copies.finish(2, abandoned)
    assert (response.status_code, response.json()["error_code"]) == (409, "RESOURCE_CONFLICT")
    assert f"a later request has set {ALIAS}" in response.text
    assert [lead.md.get(target).name for target in lead.md.aliases().values()] == [expected] * bool(expected)
    assert promote(lead, 2).status_code == 200  # a retry is a new request, and finds the copy
    assert (lead.md.resolve(ALIAS).name, copies.begun[2]) == ("net@2", 1)


def test_a_promotion_keeps_the_version_that_its_reference_named_when_it_arrived(protected, copies):
    lead = protected.maintainer
    copies.gates[3].set()
    promotion = copies.start(lead.md.alias, ALIAS, "net@latest")
    protected.writer.log(GOOD)
    copies.finish(2, promotion)
    assert (lead.md.resolve(ALIAS).name, copies.begun) == ("net@2", {2: 1})


def test_a_later_stage_of_the_same_version_supersedes_its_promotion_but_a_description_does_not(protected, copies):
    lead, writer = protected.maintainer, protected.writer
    third = writer.log(OTHER)
    withdrawn = copies.start(lead.md.set_stage, "net@2", "Production")
    writer.md.set_stage("net@2", "None")
    with pytest.raises(Superseded, match="the stage of net@2"):
        copies.finish(2, withdrawn)
    writer.md.set_stage(third, "Staging")
    wanted = copies.start(lead.md.set_stage, third, "Production")
    writer.call("PATCH", "model-versions/update", name="net", version="3", description="new").raise_for_status()
    writer.md.set_stage("net@2", "Staging")
    copies.finish(3, wanted)
    assert protected.reader.by_stage()["version"] == "3"


def test_a_run_neither_undoes_a_later_promotion_nor_supersedes_it(protected, copies, caplog):
    lead = protected.maintainer
    logging = copies.start(lead.log, OTHER, aliases="production")
    lead.md.alias(ALIAS, 1)
    assert copies.finish(0, logging).name == "net@3"
    assert lead.md.resolve(ALIAS).name == "net@1"
    assert f"{ALIAS} was changed after it was logged" in caplog.text
    copies.gates[0].clear()
    logging = copies.start(lead.log, GOOD, aliases="production")
    later = copies.start(lead.md.alias, ALIAS, 2)
    copies.finish(0, logging)
    assert lead.md.resolve(ALIAS).name == "net@4"
    copies.finish(2, later)
    assert lead.md.resolve(ALIAS).name == "net@2"
    lead.md.alias(ALIAS, 3)
    assert copies.begun == {0: 2, 2: 1}  # the copy that the first run made has served its version


def test_an_upload_does_not_undo_a_later_move_of_an_unprotected_alias(protected, monkeypatch):
    from synod.filestore import console_upload

    md, original = protected.maintainer.md, console_upload.ConsoleUpload.run
    monkeypatch.setattr(console_upload.ConsoleUpload, "run", lambda self: (original(self), md.alias("net@next", 1))[0])
    assert protected.writer.log({"weights": bytes(LONG_UPLOAD_BYTES)}, aliases="next").name == "net@3"
    assert md.resolve("net@next").name == "net@1"


def test_a_rule_is_complete_only_with_all_its_pins_although_it_was_lifted_meanwhile(protected, copies):
    md, writer = protected.maintainer.md, protected.writer
    copies.gates[1].set()
    writer.log(GOOD, "first", aliases="live")
    writer.md.alias("net@live", 2)
    earlier = copies.start(md.protect, "live")
    wait_until(lambda: copies.begun[2], "it has pinned first@1, and copies net@2")
    md.unprotect("live")
    with pytest.raises(Superseded, match="lifted the rule"):
        copies.finish(2, earlier)
    writer.md.alias("net@live", writer.log(OTHER))
    earlier = copies.start(md.protect, "live")
    wait_until(lambda: copies.begun[3], "it has pinned first@1, and copies net@3")
    md.unprotect("live")
    copies.gates[1].clear()
    later = copies.start(md.protect, "live")
    copies.gates[3].set()
    wait_until(lambda: copies.finished[3] and (earlier.done() or len(copies.waiting()) == 2), "it has pinned net@3")
    assert writer.md.resolve("first@live").name == "first@1"
    assert copies.finish(1, later) == earlier.result()
    assert {"first@live", "net@live"} < {pin.move.label for pin in md.protection().pins}


def test_a_job_is_taken_over_from_a_copier_that_only_seemed_dead(protected, copies):
    lead = protected.maintainer
    paused = copies.start(promote, lead, 2)
    wait_until(lambda: copies.begun[2] == 1, "the first copy has begun")
    successor = copies.start(lead.md.alias, ALIAS, 2)
    assert lead.md.gc(grace_s=0).files.count == 0
    protected.admin.store.revoke_lease(copies.waiting()[0].lease)
    wait_until(lambda: copies.begun[2] == 2, "the successor has taken over")
    copies.finish(2, successor)
    assert paused.result().status_code == 200
    assert sorted(file.read_bytes() for file in protected.pinned_files()) == [b"else", b"good"]
    assert protected.reader.download(ALIAS) == OTHER


def test_gc_spares_a_running_job_and_frees_the_copy_of_a_superseded_one(protected, copies):
    lead = protected.maintainer
    abandoned = copies.start(promote, lead, 2)
    wait_until(lambda: copies.begun[2], "the copy has begun")
    lead.md.gc(grace_s=0)
    lead.md.alias(ALIAS, 1)
    assert copies.finish(2, abandoned).status_code == 409
    assert (len(protected.pinned_files()), lead.md.gc(grace_s=0).files.count, copies.begun[2]) == (2, 1, 1)


def test_the_copy_of_a_superseded_request_is_made_again_if_it_is_lost(protected, copies):
    lead = protected.maintainer
    abandoned = copies.start(promote, lead, 2)
    lead.md.alias(ALIAS, 1)
    assert copies.finish(2, abandoned).status_code == 409
    (unpinned,) = (file for file in protected.pinned_files() if file.read_bytes() == b"else")
    unpinned.unlink()  # as after a restore, which brings back only its record
    lead.md.alias(ALIAS, 2)
    assert (protected.reader.download(ALIAS), copies.finished[2]) == (OTHER, 2)


def test_versions_with_the_same_files_have_copies_of_their_own(protected):
    writer, md = protected.writer, protected.maintainer.md
    writer.call("POST", "model-versions/create", name="net", source="models:/net/2").raise_for_status()
    for number in (2, 3):
        md.alias(ALIAS, number)
    assert md.resolve("net@2").uri != md.resolve("net@3").uri
    md.gc(grace_s=0)
    assert protected.reader.download(ALIAS) == OTHER


def test_a_failed_copy_leaves_no_files(protected):
    version = protected.writer.log({"a": b"first", "weights": b"intact"})
    (protected.site.root / protected.path_of(version) / "weights").write_bytes(b"rotten")
    with pytest.raises(WrongState, match="does not match its digest"):
        protected.maintainer.md.alias(ALIAS, version)
    assert len(list(protected.pinned_files()[0].parent.parent.iterdir())) == 1


# -------------------------------------------------------------------------------------------------------------- the law


class Promotions:
    """Random requests for one alias or stage through two consoles and the native API, and what the law expects."""

    def __init__(self, copies, md, consoles, stage, monkeypatch):
        self.copies, self.md, self.consoles, self.stage = copies, md, consoles, stage
        self.arrivals, self.committed, self.target = 0, 0, 1
        self.waiting = defaultdict(list)
        """By version, the requests that wait for its copy."""
        self.seen = Counter()
        self.running = set()
        """The calls inside the consoles too, which go on when their client has left."""
        original = ModelStore.transact

        async def transact(*arguments):
            self.running.add(call := object())
            try:
                return await original(*arguments)
            finally:
                self.running.remove(call)

        monkeypatch.setattr(ModelStore, "transact", transact)

    async def send(self, console, number):
        """Promote a version, and return False if that was superseded."""
        if console is None:
            with suppress(Superseded):
                if self.stage:
                    await self.md.set_stage(f"net@{number}", self.stage, archive_others=True)
                else:
                    await self.md.alias(ALIAS, number)
                return True
            return False
        route, fields = "registered-models/alias", {"alias": "production"}
        if self.stage:
            route, fields = "model-versions/transition-stage", {"stage": self.stage, "archive_existing_versions": True}
        response = await console.post(API + route, json={"name": "net", "version": str(number), **fields})
        assert response.status_code in {200, 409}, response.text
        return response.status_code == 200

    async def promote(self, chance):
        (number,) = chance.choices(range(1, 6), [1 if self.copies.gates[each].is_set() else 6 for each in range(1, 6)])
        console = chance.choice([*self.consoles, None, None])
        self.arrivals += 1
        task = asyncio.create_task(self.send(console, number))
        if self.copies.gates[number].is_set():
            assert await task
            self.committed, self.target = self.arrivals, number
        else:
            self.waiting[number].append(SimpleNamespace(arrival=self.arrivals, task=task, console=console))

    async def interrupt(self, chance):
        """Cancel a call. A console goes on with it, and a native one dies, even in the middle of its copy."""
        candidates = [(queue, each) for queue in self.waiting.values() for each in queue if not each.task.done()]
        if candidates:
            queue, request = chance.choice(candidates)
            request.task.cancel()
            await asyncio.wait([request.task])
            if request.console is None:
                self.seen["takeover"] += request is queue[0] and len(queue) > 1
                queue.remove(request)

    async def undo(self, chance):
        self.arrivals += 1
        with suppress(WrongState, NotFound):  # there is nothing to return to
            if chance.random() < 0.5:
                move = await self.md.rollback("net" if self.stage else ALIAS, stage=self.stage)
                self.committed, self.target = self.arrivals, int(move.after_name.removeprefix("net@"))
            elif self.target or not self.stage:
                await (self.md.set_stage(f"net@{self.target}", "None") if self.stage else self.md.alias(ALIAS, None))
                self.committed, self.target = self.arrivals, None

    async def finish_copy(self, chance):
        if not (numbers := [number for number, queue in self.waiting.items() if queue]):
            return
        queue = self.waiting.pop(number := chance.choice(numbers))
        self.seen["shared"] += len(queue) > 1
        if wins := queue[-1].arrival > self.committed:
            self.committed, self.target = queue[-1].arrival, number
        self.seen["committed" if wins else "superseded"] += 1
        self.copies.gates[number].set()
        outcomes = [await request.task for request in queue if not request.task.cancelled()]
        if outcomes and not queue[-1].task.cancelled():
            assert outcomes[-1] == wins, "the law is broken: the last request for a version has the wrong outcome"
        assert wins or not any(outcomes), "the law is broken: a superseded request has succeeded"

    async def check(self):
        requests = [request for queue in self.waiting.values() for request in queue]
        running = sum(1 for request in requests if request.console or self.stage)
        queues = protected_keys(self.copies.team.prefix) + "l/"
        while len(self.running) != running or await self.md.store.count(prefix=queues) != len(requests):  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        pins = {pin.move.label: pin.move.after_name for pin in (await self.md.protection()).pins}
        served_now = pins.get(f"net/{self.stage}" if self.stage else ALIAS)
        assert served_now == (self.target and f"net@{self.target}"), "the law is broken: it has another target"


async def check_law(team, copies, monkeypatch, seed, stage):
    """Return how often each scenario has happened."""
    chance, headers = random.Random(seed), {"authorization": f"Bearer {team.maintainer.token}"}
    for _ in range(3):
        await asyncio.to_thread(team.writer.log, OTHER)
    copies.gates[1].set()
    async with AsyncExitStack() as stack:
        enter, site = stack.enter_async_context, team.site
        second = await enter(served(site.address, artifacts=str(site.root), teams=True))
        consoles = [
            await enter(
                httpx.AsyncClient(base_url=f"{url}/t/{team.name}", headers=headers, timeout=None, trust_env=False)
            )
            for url in (site.url, second)
        ]
        store = await enter(connect_async(site.address, token=team.maintainer.token, timeout_s=60))
        world = Promotions(copies, AsyncMetadata(store, prefix=team.prefix), consoles, stage, monkeypatch)
        try:
            steps = chance.choices([world.promote, world.interrupt, world.undo, world.finish_copy], [8, 3, 1, 2], k=24)
            for step in [*steps, *[world.finish_copy] * 4]:
                await step(chance)
                await world.check()
        finally:
            copies.close()
            await asyncio.gather(
                *(each.task for queue in world.waiting.values() for each in queue), return_exceptions=True
            )
            await eventually(lambda: not world.running, "all requests have ended")
    assert set(copies.finished.values()) == {1}
    assert len(team.pinned_files()) == 1 + len(copies.finished)
    return world.seen


@pytest.mark.parametrize(("seed", "stage"), [(6, None), (6, "Production")])
async def test_no_request_overwrites_a_later_one_and_each_version_is_copied_once(
    protected, copies, monkeypatch, seed, stage
):
    seen = await check_law(protected, copies, monkeypatch, seed, stage)
    assert (+seen).keys() == {"shared", "takeover", "committed", "superseded"}


@pytest.mark.slow
@pytest.mark.parametrize("stage", [None, "Production"])
@pytest.mark.parametrize("seed", range(1, 6))
async def test_the_law_holds_on_more_seeds(protected, copies, monkeypatch, seed, stage):
    await check_law(protected, copies, monkeypatch, seed, stage)


async def test_the_law_detects_requests_that_land_in_the_order_of_their_copies(protected, copies, monkeypatch):
    monkeypatch.setattr(RequestOrder, "order_alias", lambda *_: asyncio.sleep(0))
    with pytest.raises(AssertionError, match="the law is broken"):
        await check_law(protected, copies, monkeypatch, 6, None)


# ------------------------------------------------------------------------------------------------------- other programs


@pytest.mark.peers
def test_the_retries_of_mlflows_client_share_one_copy_and_succeed(protected, copies, tmp_path):
    script = "import mlflow; mlflow.MlflowClient().set_registered_model_alias('net', 'production', 2)"
    environment = {"MLFLOW_TRACKING_TOKEN": protected.maintainer.token, "MLFLOW_HTTP_REQUEST_TIMEOUT": "1"}
    environment |= {"MLFLOW_HTTP_REQUEST_MAX_RETRIES": "9", "MLFLOW_HTTP_REQUEST_BACKOFF_FACTOR": "0"}
    client = copies.pool.submit(run_script, mlflow_python(), script, protected.url, cwd=tmp_path, **environment)
    wait_until(lambda: client.done() or len(copies.waiting()) >= 3, "it has retried twice")
    copies.finish(2, client)
    assert (protected.reader.download(ALIAS), copies.begun, len(protected.pinned_files())) == (OTHER, {2: 1}, 2)


@pytest.mark.slow
def test_a_job_is_taken_over_from_a_killed_process(protected, monkeypatch):
    program = """
import sys, time
from synod.cli import main
from synod.metadata.assets import pinned_files
copy = pinned_files.copy_version
pinned_files.copy_version = lambda *arguments: (copy(*arguments), time.sleep(900))
main(["md", "alias", "net@production", "2"])
"""
    monkeypatch.setenv("SYNOD_TOKEN", protected.maintainer.token)
    with subprocess.Popen([sys.executable, "-c", program]) as copier:
        try:
            wait_until(lambda: len(protected.pinned_files()) == 2, "it has written its file")
        finally:
            copier.kill()
    assert promote(protected.maintainer, 2).status_code == 200
    assert (protected.reader.download(ALIAS), len(protected.pinned_files())) == (OTHER, 2)
