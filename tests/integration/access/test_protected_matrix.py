"""Every writing call with a writer's token, aimed at a protected model. A new call needs a sample here."""

import asyncio
import base64
from contextlib import suppress

import httpx
import msgspec
import pytest
from msgspec.structs import replace

import synod
from replica.access.teams import protected_keys
from replica.client import PermissionDenied, SynodError
from synod.datasets.content import ContentError
from synod.metadata.storage.codec import encode, encode_object
from synod.metadata.storage.keys import Keys
from tests.integration.access.protected_team import GOOD, OTHER
from tests.model import guard
from tests.support.mlflow_routes import FILE, FILES, NATIVE, WRITES, Scenario

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]

ALIAS = "net@production"

CALLS = {
    "add_parent": lambda md, t: md.add_parent(md.contexts_of(t.run)[0], t.good),
    "alias": lambda md, t: md.alias(ALIAS, t.other),
    "archive": lambda md, t: md.archive(t.good),
    "associate": lambda md, t: md.associate(t.run, md.contexts_of(t.run)[0]),
    "attribute": lambda md, t: md.attribute(t.good, md.contexts_of(t.run)[0]),
    "backup": lambda md, t: md.backup(t.scratch / "backup"),
    "cancel": lambda md, t: md.cancel(t.run),
    "define_type": lambda md, _: md.define_type("synod.model", properties={"extra": int}),
    "delete": lambda md, t: md.delete(t.run, cascade=True),
    "delete_all": lambda md, _: md.delete_all("synod.run", "id > 0", cascade=True),
    "detach_attempt": lambda md, t: md.detach_attempt(t.run, 1),
    "draft": lambda md, _: md.purge(md.draft("model", "net", uri=md.resolve(ALIAS).uri)),
    "execution": lambda _, t: t.writer.log(OTHER, aliases="production"),
    "gc": lambda md, _: md.gc(grace_s=0, unregistered=True, legacy=True, keep_checkpoints=1, pattern="*"),
    "load": lambda md, t: within(md.load(), lambda load: load.put_output(t.run, t.other)),
    "log_metrics": lambda md, t: md.log_metrics(t.good, {"m": [(0, 1.0)]}),
    "log_params": lambda md, t: md.log_params(t.run, {"p": 1}),
    "move_run": lambda md, t: md.move_run(t.run, "elsewhere"),
    "package": lambda md, t: md.package("net", [t.other]),
    "protect": lambda md, _: md.protect("production"),
    "freeze_versions": lambda md, _: md.freeze_versions(False),
    "prune": lambda md, t: md.prune(t.run, keep=1, pattern="net"),
    "publish": lambda md, _: md.publish(md.draft("model", "net")),
    "purge": lambda md, t: md.purge(t.good),
    "put_artifact": lambda md, t: md.put_artifact("synod.model", name=ALIAS, uri=t.other.uri),
    "put_context": lambda md, _: md.put_context("synod.registered_model", ALIAS),
    "put_execution": lambda md, _: md.put_execution("synod.run", name=ALIAS),
    "put_input": lambda md, t: md.put_input(t.run, t.other),
    "put_output": lambda md, t: md.put_output(t.run, t.other),
    "reap": lambda md, _: md.reap(),
    "record_check": lambda md, t: md.record_check(t.good, "rule", passed=False),
    "relocate": lambda md, t: [md.relocate(old.uri, t.other.uri, force=True) for old in (t.good, md.resolve(ALIAS))],
    "restore": lambda md, t: md.restore(t.scratch / "backup", artifacts=t.site.root, revive_purged=True),
    "resume": lambda md, t: within(md.resume(t.run, reopen=True, step=0), lambda run: run.flush()),
    "rollback": lambda md, _: md.rollback(ALIAS),
    "set_stage": lambda md, t: md.set_stage(t.other, "Production", archive_others=True),
    "tag": lambda md, t: md.tag(t.other, {"synod.stage": "Production"}),
    "unarchive": lambda md, t: md.unarchive(t.good),
    "unprotect": lambda md, _: md.unprotect("production"),
    "update": lambda md, t: md.update(t.good, uri=t.other.uri, digest=t.other.digest),
    "upgrade": lambda md, _: md.upgrade(),
}
RUN_CALLS = {
    "complete": lambda run, _: run.complete(),
    "finish": lambda run, _: run.finish(),
    "flush": lambda run, _: run.flush(),
    "log": lambda run, _: run.log(0, {"m": 1}),
    "log_artifact": lambda run, t: run.log_artifact(t.directory(OTHER), "net", keep=1, pattern="*"),
    "log_input": lambda run, _: run.log_input(ALIAS),
    "log_metrics": lambda run, _: run.log_metrics({"m": 1}),
    "log_model": lambda run, t: run.log_model(t.directory(OTHER), "net", aliases="production", keep=1),
    "log_params": lambda run, _: run.log_params({"p": 1}),
    "output": lambda run, t: run.output("synod.model", name="net@1", uri=t.other.uri),
    "set": lambda run, _: run.set(custom={"k": 1}),
    "set_tags": lambda run, _: run.set_tags({"synod.stage": "Production"}),
}
FUNCTIONS = {
    "publish": lambda: synod.publish("net", {"weight": [1]}),
    "rollback": lambda: synod.rollback("net", stage="Production"),
    "set_alias": lambda: synod.set_alias(ALIAS, 2),
    "start_run": lambda: synod.start_run(ALIAS).finish(),
}
COMMANDS = (
    *("alias net@production --remove", "archive net@1", "attempts {run} --detach 1", "backup {scratch}/second"),
    *("cancel {run}", "delete {run} --cascade --yes", "gc --grace 0 --unregistered", "import {scratch}/export"),
    *("prune {run} --keep 1 --pattern net", "publish net@2", "purge net@1"),
    *("restore {scratch}/second --artifacts {root}", "relocate {root} {scratch} --force", "rollback net@production"),
    *("freeze off", "protect-alias production --lift", "protect-stage Production --lift", "move {run} further"),
    *("root {scratch}", "stage net@1 None", "sync", "tag net@1 synod.stage=Staging", "upgrade"),
)
WITHOUT_SAMPLE = {
    *(
        f"Metadata.{name}" for name in ("attempt_metrics", "attempts", "fork_source", "forks", "shared_metrics")
    ),  # reads
    "Run.add_output",  # as Run.output
    "md takeover",  # of a local store
}


def within(manager, use):
    with manager as entered:
        use(entered)


def writing_calls():
    """Return the public calls that write, without those that are parts of others. Raw writes cover these."""
    parts = (names for reason, names in guard.REASONS.items() if reason.startswith((guard.READS, "it is a ")))
    return guard.public_calls() - {name.strip() for names in parts for name in names.split(",")}


def test_every_writing_call_has_a_sample():
    groups = {"Metadata.": CALLS, "Run.": RUN_CALLS, "synod.": FUNCTIONS, "md ": [line.split()[0] for line in COMMANDS]}
    sampled = {prefix + name for prefix, names in groups.items() for name in names}
    assert {call for call in writing_calls() if call.startswith(tuple(groups))} == sampled | WITHOUT_SAMPLE


def test_native_calls_and_commands(protected):
    team, md = protected, protected.writer.md

    def attempt(name, call, *arguments):
        with suppress(SynodError, ContentError):
            call(*arguments)
        team.expect(GOOD, name, ways=3)

    team.writer.run(f"md export {team.scratch}/export")
    for name, call in CALLS.items():
        attempt(name, call, md, team)
    for name, call in RUN_CALLS.items():
        attempt(name, within, md.resume(team.run, reopen=True), lambda run, call=call: call(run, team))
    for name, call in FUNCTIONS.items():
        attempt(name, call)
    for line in COMMANDS:
        result = team.writer.cli("md " + line.format(run=team.run.id, scratch=team.scratch, root=team.site.root))
        assert "Usage:" not in result.output, result.output
        team.expect(GOOD, line, ways=3)
    team.admin.md.gc(grace_s=0, unregistered=True)
    team.expect(GOOD)


async def test_mlflows_routes_and_the_consoles_forms(protected):
    team, writer = protected, protected.writer
    pinned = await asyncio.to_thread(team.reader.md.resolve, ALIAS)
    directories = [team.path_of(team.good), team.path_of(pinned), f".synod-version-{team.good.id}"]
    denied = set()
    async with httpx.AsyncClient(base_url=team.url, headers=writer.http.headers, trust_env=False, timeout=60) as client:
        scenario = await Scenario("spare", team.prefix).create(client)
        scenario.values |= {"name": "net", "run": team.run.mlflow_id}
        for route in sorted(WRITES, key=lambda route: "delete" in route.lower()):
            aims = [{}]
            if route.endswith("/alias"):
                aims = [{"alias": "production", "version": "2"}]
            elif route.endswith((FILE, NATIVE + "content", NATIVE + "copy")):
                aims = [{"path": directory + name} for directory in directories for name in ("/weights", "/more", "")]
            for fields in aims:
                status = (await scenario.send(client, route, **fields)).status_code
                assert status < 500, route
                denied.update([route] if status == 403 else [])
            await asyncio.to_thread(team.expect, GOOD, route, 3)
    assert denied == {
        f"DELETE {NATIVE}team",
        *(f"{verb} {path}" for verb in ("PUT", "DELETE") for path in (FILE, NATIVE + "content")),
        *("POST registered-models/alias", "DELETE registered-models/alias", "POST registered-models/rename"),
        *("DELETE registered-models/delete", "DELETE model-versions/delete", "POST model-versions/transition-stage"),
    }

    def submit_forms():
        fields = {"name": "synod.stage", "value": "Production", "runs": team.run.id, "confirmed": "1"}
        word = {"alias": "production"}
        own = {"model-alias": word, "protect": word, "unprotect": word, "rollback": {"name": ALIAS}}
        for form in sorted(call.removeprefix("form ") for call in writing_calls() if call.startswith("form ")):
            for target in [""] if "/" in form else [f"{each.id}/" for each in (team.good, team.other)]:
                chosen = own.get(form, {"alias": ALIAS, "stage": "Production"})
                assert writer.form(f"/change/{target}{form}", **fields | chosen).status_code < 500, form
            team.expect(GOOD, form, ways=3)
        team.admin.md.gc(grace_s=0)
        team.expect(GOOD)

    await asyncio.to_thread(submit_forms)


def expect_good_or_error(team, after):
    assert team.reader.download(ALIAS) == GOOD, after  # this one needs none of the writers' keys
    for name, read in team.reader.ways().items():
        with suppress(SynodError, httpx.HTTPStatusError, msgspec.MsgspecError, AssertionError):
            if read() != GOOD:
                pytest.fail(f"{name} gives other bytes after {after}")


@pytest.mark.parametrize("one_by_one", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_raw_writes(protected, one_by_one):
    """Each key of the registry is deleted, and exchanged with that of the other version; then all of them at once."""
    team, store, keys = protected, protected.writer.store, Keys(protected.prefix)

    def write(key, value):
        return store.delete(key) if value is None else store.put(key, value)

    def exchange(text):
        for form in (b"%016x", b"%d"):
            good, other = form % team.good.id, form % team.other.id
            text = good.join(part.replace(good, other) for part in text.split(other))
        return text

    items = {item.key: item.value for item in store.range(team.prefix) if item.key != keys.layout}
    forged = {exchange(key): exchange(value) for key, value in items.items()}
    forged[keys.object(team.good.id)] = encode_object(replace(team.other, id=team.good.id, name="net@1", version="1"))
    forged[keys.object(team.other.id)] = items[keys.object(team.other.id)]
    forged |= {keys.alias(text): b"%d" % team.other.id for text in ("net@1", str(team.good.id))}
    forged[keys.store_seed] = b"another seed"
    forged[keys.asset(team.good.asset)] = encode(replace(team.reader.md.asset("net"), name="unprotected"))
    unrelated = (keys.edges, keys.past_states, keys.references, keys.externals, keys.names)
    for key in sorted({*items, *forged}):
        if one_by_one and items.get(key) != forged.get(key) and not key.startswith(unrelated):
            for value in {forged.get(key), None} - {items.get(key)}:
                write(key, value)
                expect_good_or_error(team, key)
            write(key, items.get(key))
    forged[keys.asset(team.good.asset)] = items[keys.asset(team.good.asset)]
    for key in items.keys() - forged.keys():
        store.delete(key)
    for key, value in forged.items():
        store.put(key, value)
    assert team.writer.http.put(f"{FILES}/{team.path_of(team.good)}/weights", content=b"else").is_success
    team.admin.md.protect("production")
    team.admin.md.gc(grace_s=0, unregistered=True)
    team.expect(GOOD, "all at once")
    for key in forged:
        store.delete(key)
    expect_good_or_error(team, "deleting everything")


def test_the_replicas_deny_writers_the_pins_through_both_apis(protected):
    writer, items = protected.writer, list(protected.reader.store.range(protected_keys(protected.prefix)))
    assert len(items) == 6
    for item in items:
        with pytest.raises(PermissionDenied):
            writer.store.put(item.key, b"")
        for route in ("put", "deleterange"):
            request = {"json": {"key": base64.b64encode(item.key).decode()}, "headers": {"authorization": writer.token}}
            assert (
                "permission denied"
                in writer.http.post(f"http://{protected.site.address}/v3/kv/{route}", **request).text
            )
