"""The history of aliases and stages, their rollback, and their watches."""

import asyncio
import contextlib
import random

import pytest

from replica.client import connect_async
from replica.client.errors import Closed, Unavailable
from synod.metadata import AliasMoved, AsyncMetadata, InvalidValue, NotFound, WrongState
from synod.metadata.assets import promotion_log
from synod.metadata.assets.stages import ACTIVE_STAGES, STAGES
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import MODEL_STAGE_TAG
from synod.metadata.transfer import export, import_records

ALIAS = "net@production"


@pytest.fixture
async def md():
    """A store with five versions of the model ``net``."""
    async with connect_async("memory:") as store:
        metadata = AsyncMetadata(store, actor="ada")
        for _ in range(5):
            await metadata.publish(await metadata.draft("model", "net"))
        yield metadata
        assert not (await check(store)).faults


@pytest.fixture
def registry(md, tmp_path):
    return MlflowStore(md, str(tmp_path)).registry


@pytest.fixture
def old(md, monkeypatch):
    """A client that writes no history, as those of 0.4.0."""
    client = AsyncMetadata(md.store)
    monkeypatch.setattr(client.backend.promotion_log, "_append", lambda *_: None)
    return client


def brief(moves):
    """Return moves as ``1>2``, with ``?`` for a gap."""
    return [
        f"{move.before_name.rpartition('@')[2]}{'?' if move.gap else '>'}{move.after_name.rpartition('@')[2]}"
        for move in moves
    ]


async def promote(md, *numbers):
    for number in numbers:
        await md.alias(ALIAS, number)


async def take(watch, count):
    async with asyncio.timeout(30):
        return [await watch.next() for _ in range(count)]


async def test_every_entry_point_records_who_moved_an_alias(md, registry, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    (weights := tmp_path / "weights").write_text("6")
    await promote(md, 1, 1)
    md.actor = "bob"
    await registry.models.set_alias("net", "production", "2")
    await registry.models.delete_alias("net", "production")
    async with md.execution("synod.run") as run:
        await run.log_model(weights, "net", aliases="production")
    await registry.versions.delete("net", "6")
    await md.store.compact(await md.revision())
    moves = (await md.promotions(ALIAS))[::-1]
    assert brief(moves) == [">1", "1>2", "2>", ">6", "6>"]
    assert [move.action for move in moves] == ["alias", "alias", "alias", "log model", "delete model version"]
    assert [move.actor for move in moves] == ["ada", "bob", "bob", "bob", "bob"]
    audited = [(each.revision, each.promoted) async for each in md.audit() if each.promoted]
    assert audited == [(move.revision, (ALIAS,)) for move in moves]
    assert brief(await md.promotions(ALIAS, limit=2)) == ["6>", ">6"]
    assert (await md.usage()).records["history"].count > len(moves)


async def test_every_entry_point_records_the_moves_of_a_stage(md, registry):
    await md.set_stage("net@1", "Production")
    await md.tag("net@3", {MODEL_STAGE_TAG: "Production"})
    await md.set_stage("net@2", "Production")
    await md.archive("net@3")
    await md.unarchive("net@3")
    await md.set_stage("net@4", "Staging")
    await registry.versions.transition("net", "4", "Production", archive_others=True)
    await registry.versions.delete("net", "4")
    moves = await md.promotions("net", stage="Production")
    assert brief(moves)[::-1] == [">1", "1>3", "3>3", "3>2", "2>3", "3>4", "4>"]
    assert moves[1].description.endswith("v3 Production → Archived, v4 Staging → Production")
    assert brief(await md.promotions("net", stage="Staging")) == ["4>", ">4"]
    assert {each.promoted async for each in md.audit(since=moves[1].revision)} == {
        ("net/Staging", "net/Production"),
        ("net/Production",),
    }


async def test_moves_of_an_earlier_release_are_gaps(md, old):
    await promote(old, 1)
    await promote(md, 2)
    await promote(old, 3, 2)
    assert brief(await md.promotions(ALIAS)) == ["2?2", "1>2", "?1"]
    with pytest.raises(WrongState, match="did not record"):
        await md.rollback(ALIAS)
    await promote(md, 4)
    assert (await md.rollback(ALIAS)).after_name == "net@2"
    await old.alias(ALIAS, None)
    await md.set_stage("net@1", "Staging")
    await old.set_stage("net@2", "Staging")
    assert brief(await md.promotions(ALIAS)) == ["2?", "4>2", "2>4", "2?2", "1>2", "?1"]
    assert brief(await md.promotions("net", stage="Staging")) == ["1?2", ">1"]
    assert {(move.actor, move.time_ms) for move in await md.promotions("net") if move.gap} == {("", 0)}


async def test_rollbacks_walk_back_through_the_history(md):
    await promote(md, 1, 2, 3)
    move = await md.rollback(ALIAS)
    assert (brief([move]), move.revision) == (["3>2"], (await md.promotions(ALIAS))[0].revision)
    await promote(md, 4, None)
    assert [(await md.rollback(ALIAS)).after_name for _ in range(3)] == ["net@4", "net@2", "net@1"]
    with pytest.raises(WrongState, match="had no target before"):
        await md.rollback(ALIAS)
    assert (await md.resolve(ALIAS)).version == "1"
    with pytest.raises(NotFound):
        await md.rollback("net@typo")


async def test_a_rollback_refuses_a_purged_version_and_a_moved_alias(md, registry):
    await promote(md, 1, 2, 3)
    with pytest.raises(AliasMoved, match="points at net@3, not at net@2"):
        await md.rollback(ALIAS, if_current=2)
    with pytest.raises(AliasMoved, match="points at net@3, not at nothing"):
        await md.alias(ALIAS, 1, if_current=None)
    results = await asyncio.gather(md.rollback(ALIAS), md.rollback(ALIAS), return_exceptions=True)
    assert sorted(type(each).__name__ for each in results) == ["AliasMoved", "Promotion"]
    await registry.versions.delete("net", "1")
    with pytest.raises(WrongState, match="net@1, is purged"):
        await md.rollback(ALIAS, if_current=2)
    assert (await md.resolve(ALIAS)).version == "2"


async def test_the_rollback_of_a_stage_restores_both_versions(md, registry):
    await md.set_stage("net@2", "Production")
    await md.set_stage("net@3", "Staging")
    await md.set_stage("net@3", "Production", archive_others=True)
    await md.set_stage("net@1", "Production", archive_others=True)
    for expected in [("None", "Archived", "Production"), ("None", "Production", "Staging")]:
        await md.rollback("net", stage="Production")
        assert tuple([(await registry.reader.version("net", number)).current_stage for number in "123"]) == expected
    assert brief(await md.promotions("net", stage="Production", limit=2)) == ["3>2", "1>3"]


async def test_the_history_is_renamed_and_deleted_with_its_model(md, registry, monkeypatch):
    monkeypatch.setattr(promotion_log, "DELETED_PER_TRANSACTION", 2)
    await promote(md, 1, 2)
    await md.set_stage("net@2", "Staging")
    await md.alias("favourite", "net@1")
    await registry.models.rename("net", "mesh")
    assert [(move.label, move.action) for move in await md.promotions("mesh", limit=2)] == [
        ("mesh@production", "rename registered model"),
        ("mesh/Staging", "transition model version"),
    ]
    assert (await md.rollback("mesh@production")).after_name == "mesh@1"
    with pytest.raises(NotFound):
        await md.promotions(ALIAS)
    await registry.models.delete("mesh")
    assert (await check(md.store)).promotions == len(await md.promotions("favourite")) == 1
    await md.publish(await md.draft("model", "mesh"))
    assert await md.promotions("mesh") == []


async def test_a_version_with_many_aliases_is_renamed_and_deleted(md, registry):
    await md.set_stage("net@1", "Production")
    for number in range(50):
        await md.alias(f"net@a{number}", 1)
    await registry.models.rename("net", "mesh")
    await registry.versions.delete("mesh", "1")
    moves = await md.promotions("mesh")
    assert (len(moves), any(move.gap for move in moves)) == (3 * 50 + 2, False)


async def test_an_import_records_the_targets_that_it_sets(md):
    await promote(md, 1, 2)
    for number in (1, 3):
        await md.set_stage(f"net@{number}", "Production")
    copy = AsyncMetadata(md.store, prefix="copy/", actor="importer")
    await import_records(copy, [record async for record in export(md)])
    assert sorted(brief(await copy.promotions("net"))) == [">2", ">3"]


@pytest.mark.heavy
async def test_concurrent_moves_form_one_chain(md):
    clients, rng = [AsyncMetadata(md.store) for _ in range(3)], random.Random(1)

    async def move(client):
        for _ in range(8):
            await client.alias(ALIAS, rng.choice([None, 1, 2]))
            await client.tag(f"net@{rng.randint(1, 3)}", {MODEL_STAGE_TAG: rng.choice([None, *ACTIVE_STAGES])})
            await client.set_stage(f"net@{rng.randint(1, 3)}", rng.choice(STAGES))

    await asyncio.gather(*map(move, clients))
    moves = await md.promotions("net")
    assert not [move for move in moves if move.gap]
    assert len(moves) == sum([len(each.promoted) async for each in md.audit()]) > 30


async def test_a_watch_yields_the_current_target_and_then_each_new_one(md, old, registry):
    await promote(md, 1)
    async with await md.watch_promotions(ALIAS) as watch:
        await promote(md, 2)
        await promote(old, 3, 4, None)
        await promote(md, 5)
        assert brief(await take(watch, 6)) == [">1", "1>2", "2?3", "3?4", "4?", ">5"]
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(watch.next(), 0.01)
        await registry.models.delete("net")
        (gone,) = await take(watch, 1)
        assert (gone.after, gone.action) == (None, "delete or rename model")
    with pytest.raises(Closed):
        await watch.next()


async def test_a_watch_of_a_stage_follows_tags_and_states(md, old):
    async with await md.watch_promotions("net", stage="Production") as watch:
        await md.set_stage("net@2", "Production")
        await md.set_stage("net@1", "Production")
        await md.archive("net@2")
        assert brief(await take(watch, 2)) == [">2", "2>1"]
        for change, expected in [(old.unarchive("net@2"), "1?2"), (old.tag("net@2", {MODEL_STAGE_TAG: None}), "2?1")]:
            await change
            assert brief(await take(watch, 1)) == [expected]
    for name, stage, error in [("typo", "Production", NotFound), ("net", "Archived", InvalidValue)]:
        with pytest.raises(error):
            await md.watch_promotions(name, stage=stage)


@pytest.mark.parametrize(("coalesce", "expected"), [(False, ["1>2", "2>3", "3?4"]), (True, ["1?4"])])
async def test_a_watch_catches_up_after_an_outage_and_a_compaction(md, old, monkeypatch, coalesce, expected):
    await promote(md, 1)
    server = AsyncMetadata(md.store)
    async with await server.watch_promotions(ALIAS, coalesce=coalesce) as watch:
        await take(watch, 1)
        await promote(md, 2, 3)
        await promote(old, 4)
        await md.store.compact(await md.revision())
        revision, failures = server.backend.db.revision, [Unavailable("no quorum")]

        async def fail_once():
            if failures:
                raise failures.pop()
            return await revision()

        monkeypatch.setattr(server.backend.db, "revision", fail_once)
        assert (brief(await take(watch, len(expected))), failures) == (expected, [])
        await promote(md, 5)
        assert brief(await take(watch, 1)) == ["4>5"]


async def test_the_rollback_of_a_demotion_leaves_the_older_version_in_its_stage(md):
    for number in (1, 2):
        await md.set_stage(f"net@{number}", "Production")
    await md.archive("net@2")
    assert (await md.rollback("net", stage="Production")).after_name == "net@2"
    await md.archive("net@2")
    assert brief(await md.promotions("net", stage="Production", limit=2)) == ["2>1", "1>2"]


async def test_setting_an_alias_again_is_audited_but_is_no_move(md):
    await promote(md, 1, 1)
    assert [each.action async for each in md.audit("net@1")].count("alias") == 2
    await promote(md, 2, 2)
    assert brief(await md.promotions(ALIAS)) == ["1>2", ">1"]
    assert (await md.rollback(ALIAS)).after_name == "net@1"


async def test_a_watch_of_a_model_needs_an_alias_or_a_stage(md):
    with pytest.raises(InvalidValue, match="net@production"):
        await md.watch_promotions("net")


async def test_a_watch_begins_before_its_model_has_the_name(md, registry):
    await promote(md, 1)
    async with await md.watch_promotions("new@production") as watch:
        await registry.models.rename("net", "new")
        assert brief(await take(watch, 1)) == [">1"]


async def test_a_version_with_the_aliases_of_many_owners_is_deleted(md, registry):
    await md.set_stage("net@1", "Production")
    for team in range(48):
        await md.alias(f"team{team}@best", "net@1")
    await registry.versions.delete("net", "1")
    assert not await md.aliases()


@pytest.mark.heavy
async def test_a_crowded_stage_is_archived_and_rolled_back(md):
    for _ in range(45):
        await md.publish(await md.draft("model", "net"))
    for number in (1, 50, *range(2, 50)):
        await md.set_stage(f"net@{number}", "Production")
    with pytest.raises(WrongState, match="49 versions"):
        await md.rollback("net", stage="Production")
    await md.set_stage("net@3", "Staging")
    await md.set_stage("net@3", "Production", archive_others=True)
    assert (await md.rollback("net", stage="Production")).after_name == "net@50"
