"""Which changes fire webhooks, also if no console was running or their revisions have been compacted."""

import asyncio
import random
import subprocess
import sys

import pytest

from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.importer.pipeline import import_mlflow, read_mlflow
from tests.support.releases import PREVIOUS, environment_of, released_sources
from tests.support.sweeps import sweep
from tests.support.webhooks import PROMOTED, create_webhook, definition
from tests.unit.metadata.mlflow.importer.mlflow_sources import database


def promotion(alias, version="1", name="net"):
    return PROMOTED, {"name": name, "alias": alias, "version": version}


async def test_native_calls_fire_events(site):
    md = site.md
    await site.log("earlier", aliases="best")
    async with site.console() as console:
        await create_webhook(console, site.receiver)
        first, second = await site.log(aliases="best"), await site.log()
        await md.tag(first, {"a": "1"})
        await md.tag(first, {"a": None, "b": "2"})
        await md.set_stage(first, "Staging")
        await md.alias("net@best", second)
        await md.rollback("net@best")
        await md.alias("best", first)
        await md.alias("net@best", "earlier@1")
        await md.alias("net@end", first)
        events = await site.receiver.until("end")
    created = []
    for number in "12":
        version = await site.registry.reader.version("net", number)
        data = {"name": "net", "version": number, "source": version.source, "run_id": version.run_id}
        created.append(("model_version.created", data | {"tags": {}, "description": None}))
    assert events == [
        ("registered_model.created", {"name": "net", "tags": {}, "description": ""}),
        *(created[0], promotion("best"), created[1]),
        ("model_version_tag.set", {"name": "net", "version": "1", "key": "a", "value": "1"}),
        ("model_version_tag.set", {"name": "net", "version": "1", "key": "b", "value": "2"}),
        ("model_version_tag.deleted", {"name": "net", "version": "1", "key": "a"}),
        *(promotion("best", "2"), promotion("best")),
        ("model_version_alias.deleted", {"name": "net", "alias": "best"}),
    ]


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(sweep(6)))
async def test_compaction_loses_only_replaced_tags_and_reports_them(site, seed):
    """One receiver's console runs all the time. The other's starts after a compaction."""
    md, rng = site.md, random.Random(seed)
    async with site.console() as console:
        live, late = await create_webhook(console, site.receiver), await create_webhook(console, site.other)
    async with site.console(webhook_hosts=(site.receiver.origin,)):
        versions = [await site.log()]
        for step in range(40):
            version, word = rng.choice(versions), rng.choice("ab")
            alias = f"{version.name.partition('@')[0]}@{word}"
            match rng.randrange(6):
                case 0:
                    versions.append(await site.log(rng.choice(["net", "mesh"]), aliases=word))
                case 1:
                    await md.tag(version, {word: rng.choice([None, str(step)])})
                case 2:
                    await md.alias(alias, None)
                case _:
                    await md.alias(alias, version)
        await md.alias("net@end", versions[0])
        expected = await site.receiver.until("end")
    await site.store.compact(await md.revision())
    async with site.console():
        events = await site.other.until("end")
    assert [each for each in events if "key" not in each[1]] == [each for each in expected if "key" not in each[1]]
    sent, recovered = (await site.status(live)).recent, (await site.status(late)).recent
    assert {each.revision for each in sent if "_tag" in each.event} == {e.revision for e in recovered if e.problem}
    tags = {(each.name, *tag) for each in versions for tag in (await md.tags(each)).items()}
    assert {(f"{e['name']}@{e['version']}", e["key"], e["value"]) for _, e in events if "key" in e} == tags


@pytest.mark.heavy
async def test_after_a_compaction_a_renamed_model_has_its_new_name_and_a_deleted_one_is_reported(site):
    async with site.console() as console:
        path = await create_webhook(console, site.receiver, PROMOTED)
    for name in ("old", "gone"):
        await site.log(name, aliases="best")
    await site.registry.models.rename("old", "net")
    await site.registry.models.delete("gone")
    await site.store.put(site.md.keys.audit + b"damaged", b"\xc1")
    await site.md.alias("net@end", 1)
    await site.store.compact(await site.md.revision())
    async with site.console():
        assert await site.receiver.until("end") == [promotion("best")]
    assert [each.subject for each in (await site.status(path)).recent if each.problem] == ["gone@best"]


@pytest.mark.heavy
async def test_a_change_of_the_subscription_applies_from_its_revision(site):
    version = await site.log()
    async with site.console() as console:
        path = await create_webhook(console, site.receiver, PROMOTED)
    async with site.console(webhook_hosts=()) as idle:
        for name, events in (("first", "model_version_tag.set"), ("second", PROMOTED)):
            await site.md.alias(f"net@{name}", version)
            await site.md.tag(version, {name: "1"})
            (await idle.patch(path, json={"events": definition(site.receiver, events)["events"]})).raise_for_status()
        await site.md.alias("net@end", version)
    assert site.receiver.requests == []
    async with site.console():
        events = await site.receiver.until("end")
    assert [(data.get("alias"), data.get("key")) for _, data in events] == [("first", None), (None, "second")]


@pytest.mark.heavy
async def test_imports_and_restores_fire_nothing(site, tmp_path):
    md = site.md
    await site.log()
    await md.tag(await site.log("saved", aliases="best"), {"k": "v"})
    await site.cli("md", "backup", tmp_path / "backup")
    async with site.console() as console:
        await create_webhook(console, site.receiver)
        await import_mlflow(md, read_mlflow(database(tmp_path / "mlflow.db", "")))
        await site.registry.models.delete("saved")
        await site.cli("md", "restore", tmp_path / "backup", "--model", "saved")
        assert {"iris-model@champion", "saved@best"} <= (await md.aliases()).keys()
        await md.alias("net@end", 1)
        assert await site.receiver.until("end") == []


OLD_CLIENT = """
import sys, synod
assert synod.__file__.startswith(sys.argv[2])
with synod.connect(sys.argv[1], timeout_s=60) as store:
    md = synod.Metadata(store)
    with md.execution("synod.run") as run:
        run.log_model(synod.__file__, "net", aliases="best")
    md.tag("net@1", {"k": "v"})
    md.alias("net@end", "net@1")
    assert "create webhook" in [each.action for each in md.audit()]
"""


@pytest.mark.peers
async def test_clients_of_the_previous_release_fire_events(site, tmp_path):
    sources = released_sources(tmp_path / "release", PREVIOUS)
    async with site.console() as console:
        await create_webhook(console, site.receiver)
        await site.md.alias("unset", None)  # its audit record has a field which that release lacks
        command = [sys.executable, "-c", OLD_CLIENT, site.store.url, str(sources)]
        await asyncio.to_thread(subprocess.run, command, cwd=sources, env=environment_of(sources), check=True)
        names = [name for name, _ in await site.receiver.until("end")]
    assert names == ["registered_model.created", "model_version.created", PROMOTED, "model_version_tag.set"]


async def test_a_version_of_a_logged_model_names_its_run_only_if_the_request_did(site):
    store = MlflowStore(site.md, str(site.directory / "root"))
    run = (await store.runs.create("0")).info.run_id
    model = (await store.logged_models.create("0", source_run_id=run)).info.model_id
    await site.log()
    async with site.console() as console:
        await create_webhook(console, site.receiver)
        for named in (None, run):
            await site.registry.versions.create("net", f"models:/{model}", run_id=named, model_id=model)
        await site.md.alias("net@end", 1)
        assert [data["run_id"] for _, data in await site.receiver.until("end")] == [None, run]


@pytest.mark.heavy
async def test_concurrent_promotions_each_fire(site):
    version, names = await site.log(), [f"a{number:02}" for number in range(20)]
    async with site.console() as console:
        await create_webhook(console, site.receiver)
        await asyncio.gather(*(site.md.alias(f"net@{name}", version) for name in names))
        await site.md.alias("net@end", version)
        assert sorted(data["alias"] for _, data in await site.receiver.until("end")) == names
