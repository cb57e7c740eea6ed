"""Export and import preserve everything, and a repeated import adds nothing."""

import math

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.transfer import TransferFileError, export, import_records, read_lines, write_lines


@pytest.fixture
async def stores():
    """Two metadata stores; the first has every kind of record."""
    async with connect_async("memory:") as one, connect_async("memory:") as other:
        yield await filled(AsyncMetadata(one)), AsyncMetadata(other)


async def filled(md):
    await md.define_type("Model", properties={"acc": float}, index=["acc"])
    await md.define_type("Train", kind="execution", properties={"lr": float})
    data = await md.publish(await md.draft("dataset", "iris", uri="s3://iris", properties={"rows": 150}))
    await md.publish(await md.draft("dataset", "iris", of=[data]), bump="patch")
    old = await md.publish(await md.draft("split", "odd <b>🚀", of=[data]))
    await md.archive(old)
    await md.purge(old)
    await md.draft("dataset", "iris")
    async with md.execution("Train", inputs={"train": data}, context="exp7", name="r", properties={"lr": 0.1}) as run:
        await run.log(0, {"loss": math.nan, "acc": 0.5})
        await run.log(1, {"loss": math.inf})
        made = run.output("Model", name="m", properties={"acc": 0.9}, custom={"tags": ["a", "b"], "odd": math.inf})
    await md.log_metrics(run.id, {"loss": [(1, 3.0, 5)]})  # corrects the step
    await md.alias("production", made.artifact)
    await md.tag(data, {"owner": "a <b> 🚀", "gone": "x"})
    await md.tag(data, {"gone": None})
    with pytest.raises(ValueError, match="no"):
        async with md.execution("Train", context="exp7"):
            raise ValueError("no")
    return md


async def normalized_export(md):
    """Return an export with the store's ids replaced by their order of appearance."""
    records = [each async for each in export(md)][1:]
    numbers = {}
    for each in records:
        if hasattr(each, "id"):
            numbers[each.id] = f"#{len(numbers)}"
    texts = []
    for each in records:
        text = repr(each)
        for identity, number in numbers.items():
            text = text.replace(repr(identity), number).replace(f"draft-{int(identity) & (1 << 40) - 1}'", "draft'")
        texts.append(text)
    return sorted(texts)


async def test_a_round_trip_preserves_everything(stores, tmp_path):
    source, target = stores
    with (tmp_path / "all.jsonl").open("wb") as file:
        await write_lines(export(source), file)
    brought = await import_records(target, read_lines(tmp_path / "all.jsonl"))
    assert await normalized_export(target) == await normalized_export(source)
    assert not brought.left_out
    assert (await target.resolve("iris@latest")).version == "1.0.1"
    assert (await target.resolve("production")).name == "m"
    points = [
        (point.step, point.value) async for point in target.metric((await target.by_name("Train", "r")).id, "loss")
    ]
    assert [step for step, _ in points] == [0, 1, 1]
    assert math.isnan(points[0][1])
    assert points[1:] == [(1, math.inf), (1, 3.0)]
    assert not (await check(target.store)).faults


async def test_a_repeated_import_adds_nothing(stores):
    source, target = stores
    records = [each async for each in export(source)]
    first = await import_records(target, records)
    revision = await target.revision()
    again = await import_records(target, records)
    assert not again.added
    assert again.there == {**first.added, "types": again.there["types"]}
    assert await target.revision() == revision
    assert not (await import_records(source, records)).added


async def test_an_interrupted_import_continues(stores):
    source, target = stores
    records = [each async for each in export(source)]
    for end in range(1, len(records), 5):
        await import_records(target, records[:end])
    await import_records(target, records)
    assert await normalized_export(target) == await normalized_export(source)


async def test_a_filtered_export_has_the_matching_objects(stores):
    source, target = stores
    brought = await import_records(target, [each async for each in export(source, "Model", "properties.acc > 0.5")])
    assert brought.added == {"types": 1, "artifacts": 1, "aliases": 1}


async def test_a_name_that_is_taken_is_a_conflict(stores):
    source, target = stores
    await target.define_type("Model", properties={"acc": float})
    await target.put_artifact("Model", name="m", uri="elsewhere")
    brought = await import_records(target, [each async for each in export(source)])
    assert [each.startswith("Model:m differs") for each in brought.conflicts] == [True]
    assert len(await target.find("Model", "name LIKE 'm~%'")) == 1


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("content", "what"),
    [
        (b"", "is empty"),
        (b"{}\n", "line 1"),
        (b'{"record":"end","records":1}\n', "header is missing"),
        (b'{"record":"header","origin":"x","version":9}\n', "version 9"),
        (b'{"record":"header","origin":"x"}\n', "is truncated"),
        ('{"record":"header","origin":"x"}'.encode("utf-16-le"), "UTF-8"),
    ],
)
async def test_an_invalid_file_is_rejected_by_name(stores, tmp_path, content, what):
    path = tmp_path / "odd.jsonl"
    path.write_bytes(content)
    with pytest.raises(TransferFileError, match=what):
        await import_records(stores[1], read_lines(path))


async def test_the_directions_of_the_built_in_run_type_are_imported(stores):
    source, target = stores
    await source.define_type("synod.run", kind="execution", metrics={"loss": "min", "acc": "min"})
    await target.define_type("synod.run", kind="execution", metrics={"acc": "max"})
    await import_records(target, [record async for record in export(source)])
    assert [each.metrics for each in await target.types() if each.name == "synod.run"] == [
        {"loss": "min", "acc": "max"}
    ]
