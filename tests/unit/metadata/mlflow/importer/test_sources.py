"""Sources that are copied, in use, torn or moved, and the URLs of databases."""

import os
import random
import sqlite3
from contextlib import closing
from urllib.parse import quote

import pytest
from click.testing import CliRunner

from synod.cli import main
from synod.metadata.mlflow.importer.job import ImportJob
from synod.metadata.mlflow.importer.pipeline import read_mlflow
from synod.metadata.mlflow.importer.schema import LOOKUP_COLUMNS
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.transfer import TransferFileError
from tests.unit.metadata.mlflow.importer.mlflow_sources import (
    FIRST,
    MODEL,
    MORE,
    TRACES,
    bring,
    census,
    change,
    checked_store,
    database,
    directory,
    read_everything,
    read_first_import,
)

pytestmark = pytest.mark.heavy

store = pytest.fixture(checked_store)


@pytest.mark.parametrize(
    ("booleans", "null", "spell"),
    [("ft", "\\N", str), (("False", "TRUE"), "", str), ((b"\0", b"\1"), None, float)],
    ids=["copy", "csv", "data frame"],
)
async def test_copied_tables_get_their_types_back(store, tmp_path, booleans, null, spell):
    place = database(tmp_path / "db", MORE + TRACES)
    with closing(sqlite3.connect(tmp_path / "db")) as db, closing(sqlite3.connect(tmp_path / "copy")) as copy, copy:
        copy.execute("BEGIN")
        for table in LOOKUP_COLUMNS:
            types = dict(db.execute("SELECT name, type FROM pragma_table_info(?)", (table,)))
            copy.execute(f"CREATE TABLE {table} ({','.join(types)})")
            for row in db.execute(f"SELECT {','.join(types)} FROM {table}"):
                values = [
                    value
                    if kind.startswith(("VARCHAR", "TEXT"))
                    else null
                    if value is None
                    else booleans[value]
                    if kind == "BOOLEAN"
                    else spell(value)
                    for kind, value in zip(types.values(), row, strict=True)
                ]
                copy.execute(f"INSERT INTO {table} VALUES ({','.join('?' * len(row))})", values)
    assert not (await bring(store, str(tmp_path / "copy"))).left_out
    assert await read_everything(store) == await read_first_import(store, place)
    assert [each.value async for each in store.metadata.metric(await store.runs.resolve(FIRST), "loss")][:3] == [
        9,
        1,
        0.5,
    ]


@pytest.mark.parametrize(
    ("column", "value"), [("is_nan", "maybe"), ("value", "0,5"), ("step", "1.5"), ("step", "1e30")]
)
async def test_a_value_of_no_known_spelling_is_refused_before_any_write(store, tmp_path, column, value):
    script = f"PRAGMA ignore_check_constraints = ON; UPDATE metrics SET {column} = '{value}' WHERE rowid = 1;"
    with pytest.raises(TransferFileError, match=rf"metrics\.{column} holds"):
        await bring(store, database(tmp_path / "db", script))
    assert not await store.metadata.types()


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
async def test_a_live_database_stays_writable_and_is_read_as_one_snapshot(store, tmp_path, monkeypatch, journal):
    place, add_points = database(tmp_path / "db", f"{MORE} PRAGMA journal_mode = {journal};"), ImportJob.add_points

    async def write_meanwhile(*arguments, **options):
        change(place, "DELETE FROM metrics; DELETE FROM runs;")
        await add_points(*arguments, **options)

    monkeypatch.setattr(ImportJob, "add_points", write_meanwhile)
    assert (await bring(store, place)).added["executions"] == 4


@pytest.mark.parametrize(
    "line",
    [
        "1700",
        "1700 0.5 1",
        "1700 1e\n",
        "\0\0\0\n",
        "1700 0.1700000000000 0.5 7\n",
        "1700 0.5 11700000000000 0.5 7\n",
        f"{1 << 70} 1 1\n",
    ],
)
async def test_a_torn_line_is_reported_and_the_rest_imported(store, tmp_path, line):
    path = min(directory(tmp_path).rglob("loss"))
    path.write_text(f"1 0.25 0\n\n{line}")
    report = await bring(store, str(tmp_path / "mlruns"))
    assert report.left_out == {"torn lines in the directory": 1}
    assert report.conflicts[0].startswith(f"{path}, line 3 ")
    run = await store.runs.resolve(path.parents[1].name)
    assert [each.value async for each in store.metadata.metric(run, "loss")] == [0.25]


async def test_a_torn_file_neither_stops_the_import_nor_looks_like_a_deletion(store, tmp_path):
    root, chance = directory(tmp_path), random.Random(1)
    await bring(store, str(root))
    before = await census(store.metadata)
    for path in sorted(root.rglob("meta.yaml")):
        whole = path.read_bytes()
        for torn in (b"", whole[: chance.randrange(len(whole))]):
            path.write_bytes(torn)
            report = await bring(store, str(root))
            assert torn or report.left_out["damaged entries in the directory"] == 1
            assert not report.removed
        path.write_bytes(whole)
    assert await census(store.metadata) == before


@pytest.mark.parametrize("level", [1, 2], ids=["run", "experiment"])
async def test_an_entry_without_its_meta_file_is_reported_and_not_deleted(store, tmp_path, level):
    root = directory(tmp_path)
    (root / "7" / FIRST / "artifacts").mkdir(parents=True)  # of a database that keeps its files here
    await bring(store, str(root))
    (min(root.rglob("loss")).parents[level] / "meta.yaml").unlink()
    report = await bring(store, str(root))
    assert (report.removed, report.left_out) == ({}, {"damaged entries in the directory": 1})


@pytest.mark.parametrize("level", [0, 1, 2], ids=["metrics", "run", "experiment"])
async def test_a_directory_of_another_user_is_reported_and_the_rest_imported(store, tmp_path, monkeypatch, level):
    root = directory(tmp_path)
    (root / "lost+found").mkdir()
    denied = (f"{min(root.rglob('loss')).parents[level]}/", f"{root}/lost+found/")

    def restrict(function, suffix):  # file modes do not bind root
        def call(path, **options):
            if f"{path}{suffix}".startswith(denied):
                raise PermissionError(13, "Permission denied", str(path))
            return function(path, **options)

        return call

    with monkeypatch.context() as patch:
        for name, suffix in (("stat", ""), ("scandir", "/"), ("listdir", "/")):
            patch.setattr(os, name, restrict(getattr(os, name), suffix))
        report = await bring(store, str(root))
    assert report.left_out == {"damaged entries in the directory": 1}
    assert report.added["executions"] == (0 if level == 2 else 3)


async def test_a_symbolic_link_to_itself_does_not_damage_its_run(store, tmp_path):
    root = directory(tmp_path)
    min(root.rglob("loss")).with_name("loop").symlink_to("loop")
    assert (await bring(store, str(root))).added["executions"] == 4


def test_a_tracking_uri_may_have_escapes_and_options(tmp_path):
    root, literal = tmp_path / "my runs é", tmp_path / "a%20b?c=d"
    root.mkdir()
    (root / "db").touch()
    literal.touch()
    assert read_mlflow(root.as_uri()).path == read_mlflow(f"file://localhost{root}").path == root
    assert read_mlflow(f"sqlite:///{root}/db?timeout=30").path == root / "db"
    assert read_mlflow(f"sqlite:///{quote(str(root))}/db").path == root / "db"
    assert read_mlflow(f"sqlite:///{literal}").path == literal


@pytest.mark.parametrize("recorded", ["file:///old%20home/mlruns", "./mlruns", "file:///C:/Users/ada/mlruns"])
async def test_files_that_moved_with_a_database_are_found(store, tmp_path, recorded):
    place = database(tmp_path / "db", replace=[("mlflow-artifacts:", recorded)])
    await bring(store, place)
    file = tmp_path / f"mlruns/1/models/{MODEL}/artifacts/MLmodel"
    file.parent.mkdir(parents=True)
    file.write_text("moved")
    await bring(store, place)
    assert (await store.experiments.get("1")).artifact_location == (tmp_path / "mlruns/1").as_uri()
    assert await store.registry.reader.download_uri("iris-model", "3") == file.parent.as_uri()
    await bring(store, place, copy_artifacts=True)
    file.unlink()
    assert (
        fetch_files(await store.metadata.resolve("iris-model@3"), tmp_path / "out", None) / "MLmodel"
    ).read_text() == "moved"


@pytest.mark.parametrize("inside", ["", ".trash"])
async def test_the_files_of_a_moved_directory_are_found(store, tmp_path, inside):
    root = directory(tmp_path).rename(tmp_path / "archive")
    run = min(root.rglob("loss")).parents[1]
    meta = run / "meta.yaml"
    meta.write_text(meta.read_text().replace("s3://bucket/iris", f"file:///old/mlruns/{run.parent.name}"))
    (root / inside).mkdir(exist_ok=True)
    files = run.parent.rename(root / inside / run.parent.name) / run.name / "artifacts"
    files.mkdir(exist_ok=True)
    (files / "notes.txt").write_text("moved")
    await bring(store, str(root))
    assert (await store.runs.info(run.name)).artifact_uri == files.as_uri()
    await bring(store, str(root), copy_artifacts=True)
    assert "notes.txt" in await store.metadata.files(await store.runs.resolve(run.name))


def test_a_password_with_any_characters_is_parsed_and_never_shown():
    chance = random.Random(1)
    for _ in range(500):
        password = "".join(chance.choices([*"@:/?#[]& é'", "secret"], k=6))
        for url in (
            f"postgresql+psycopg2://ada:{password}@[::1]:5/db?sslmode=require",
            f"postgres://ada@[::1]:5/db?sslmode=require&password={quote(password, safe='@:/')}",
        ):
            source = read_mlflow(url)
            assert source.path.parameters == {
                "user": "ada",
                "password": password,
                "host": "::1",
                "port": "5",
                "dbname": "db",
                "sslmode": "require",
            }
            assert "secret" not in f"{source} {source.path} {source.path.redact(password)}"


@pytest.mark.parametrize(
    "arguments",
    [
        ["postgresql://ada:secret@localhost/db"],
        ["mlmd", "postgresql://ada:secret@localhost/db"],
        ["mlflow", "mysql://ada:secret@localhost/db"],
        ["mlflow", "postgresql:/ada:secret@localhost/db"],
        ["mlflow", "postgresql://ada:secret/db"],
        ["mlflow", "dbname=db password=secret"],
    ],
)
def test_a_refused_url_is_not_repeated(arguments):
    result = CliRunner().invoke(main, ["md", "import", *arguments, "--endpoints", "memory:"], catch_exceptions=False)
    assert result.exit_code
    assert "secret" not in result.output
