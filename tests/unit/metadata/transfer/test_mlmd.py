"""Imports of ML Metadata's database. ``written/mlmd.sql`` is a dump of one that ml-metadata 1.17 wrote."""

import math
import sqlite3
from collections import Counter
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.transfer import TransferFileError, import_records
from synod.metadata.transfer.from_mlmd import read_mlmd
from synod.metadata.transfer.records import FormerOrigins, Header, ObjectRecord, PointsRecord, TypeRecord

# Values as ml-metadata stores them: a packed message, and the struct {"a": 1, "b": inf}.
PROTO = "Cix0eXBlLmdvb2dsZWFwaXMuY29tL21sX21ldGFkYXRhLkFydGlmYWN0VHlwZRIHEgVpbm5lcg=="
STRUCT = "mlmd-struct::Cg4KAWISCREAAAAAAADwfwoOCgFhEgkRAAAAAAAA8D8="


@pytest.fixture
async def md():
    async with connect_async("memory:") as store:
        yield AsyncMetadata(store)
        assert not (await check(store)).faults


def database(path, changes=""):
    with closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA synchronous = OFF")
        db.executescript((Path(__file__).parent / "written/mlmd.sql").read_text("utf-8") + changes)
    return path


def custom(name, column, value):
    columns = f"artifact_id, name, is_custom_property, {column}"
    return f"INSERT INTO ArtifactProperty ({columns}) VALUES (2, '{name}', 1, {value});"


async def test_ml_metadata_is_imported_unchanged(md, tmp_path):
    source = database(tmp_path / "mlmd.db")
    brought = await import_records(md, read_mlmd(source))
    data = await md.by_external_id("x-1")
    assert (data.name, data.properties, data.custom) == ("iris 🌸", {"rows": 150, "split": "train"}, {"free": 1.5})
    model = await md.by_name("Model", "m1")
    found = await md.lineage(model, direction="up")
    assert [found.nodes[each].type for each in found.nodes] == ["Model", "Trainer", "DataSet"]
    assert [edge.role for edge in found.edges] == ["", "train"]
    assert Counter(each.state for each in await md.find("Trainer")) == {"COMPLETE": 1, "FAILED": 1}
    assert [each.name for each in await md.contexts_of(model)] == ["exp1"]
    assert [each.name for each in await md.parents_of(await md.by_name("Experiment", "exp1"))] == ["all"]
    assert brought.left_out == {"further events between an artifact and an execution": 1}
    assert not (await import_records(md, read_mlmd(source))).added


async def test_every_kind_of_value_is_imported(md, tmp_path):
    changes = (
        custom("proto", "proto_value", f"'{PROTO}'")
        + custom("struct", "string_value", f"'{STRUCT}'")
        + custom("no struct", "string_value", "'mlmd-struct::!x'")
        + custom("latin", "string_value", "CAST(x'61ff' AS TEXT)")
    )
    await import_records(md, read_mlmd(database(tmp_path / "db", changes)))
    assert (await md.by_name("Model", "m1")).custom == {
        "proto": {"@type": "type.googleapis.com/ml_metadata.ArtifactType", "value": "EgVpbm5lcg=="},
        "struct": {"a": 1.0, "b": math.inf},
        "no struct": "mlmd-struct::!x",
        "latin": "a\\xff",
    }


async def test_the_secret_of_a_url_is_masked(md, tmp_path):
    url = "https://ada:HIDDEN@host/a"
    changes = custom("source", "string_value", f"'{url}'") + f"UPDATE Artifact SET uri = '{url}';"
    await import_records(md, read_mlmd(database(tmp_path / "db", changes)))
    model = await md.by_name("Model", "m1")
    assert model.uri == model.custom["source"] == "https://ada:REDACTED@host/a"


async def test_what_does_not_fit_is_nested_or_counted(md, tmp_path):
    changes = "".join(custom(f"p{n:03}", "int_value", n) for n in range(300))
    changes += custom("n" * 200, "int_value", 1) + custom("huge", "string_value", "hex(zeroblob(200000))")
    report = await import_records(
        md, read_mlmd(database(tmp_path / "db", changes + "INSERT INTO ParentType VALUES (11, 2);"))
    )
    found = (await md.by_name("Model", "m1")).custom
    assert len(found.pop("mlmd.more") | found) == 301
    assert report.left_out["property 'huge', because an object holds at most 240 KiB"] == 1
    assert report.left_out["rows of the table ParentType"] == 1


async def test_a_database_is_recognized_after_it_has_grown_and_told_from_another(md, tmp_path):
    await import_records(md, read_mlmd(database(tmp_path / "first")))
    grown = database(tmp_path / "grown", "INSERT INTO Type (name, type_kind) VALUES ('New', 0);")
    assert (await import_records(md, read_mlmd(grown))).added == {"types": 1}
    empty = "DELETE FROM Artifact; UPDATE Execution SET create_time_since_epoch = id + {};"
    for time_ms in (10, 20):
        report = await import_records(md, read_mlmd(database(tmp_path / str(time_ms), empty.format(time_ms))))
        assert report.added["executions"] == 2


async def test_what_an_earlier_release_imported_is_not_imported_again(md, tmp_path):
    source = database(tmp_path / "db")
    records = [each for each in read_mlmd(source) if not isinstance(each, FormerOrigins)]
    types = "/".join(each.name for each in records if isinstance(each, TypeRecord))
    records[0] = msgspec.structs.replace(records[0], origin=f"mlmd:1797990231427:{types[:200]}")
    await import_records(md, records)
    assert not (await import_records(md, read_mlmd(source))).added


async def test_many_tags_and_negative_steps_are_imported_once(md):
    tags = {f"t{n}": str(n) for n in range(300)}
    records = [
        Header(origin="x"),
        ObjectRecord(id="1", kind="execution", type="synod.run", name="r", tags=tags),
        PointsRecord(object="1", metric="m", points=[(-1, 1.0, 5)]),
        PointsRecord(object="1", metric="n", points=[(-5000, 1.0, 5), (-1, 1.0, 5), (3, 1.0, 5)]),
    ]
    assert (await import_records(md, records)).added["points"] == 4
    assert not (await import_records(md, records)).added
    assert await md.tags(await md.by_name("synod.run", "r")) == tags


@pytest.mark.parametrize("content", [None, b"", b"no database at all" * 100])
async def test_a_file_that_is_not_its_database_is_rejected_by_name(md, tmp_path, content):
    path = tmp_path / "odd.db"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(TransferFileError, match=r"odd\.db"):
        await import_records(md, read_mlmd(path))


def test_booleans_of_copied_tables_are_read_as_booleans(tmp_path):
    native = custom("flag", "bool_value", 0)
    copied = (
        custom("flag", "bool_value", "'f'")
        + "UPDATE ArtifactProperty SET is_custom_property = CASE WHEN is_custom_property THEN 't' ELSE 'f' END;"
    )
    first, second = (
        [
            msgspec.json.encode(each, order="sorted")
            for each in read_mlmd(database(tmp_path / name, script))
            if isinstance(each, ObjectRecord)
        ]
        for name, script in (("native", native), ("copied", copied))
    )
    assert first == second
