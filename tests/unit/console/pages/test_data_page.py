"""The page of a version's data shows samples and results, and reads nothing outside the console's locations."""

import base64
import gzip
import struct
import sys

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyarrow import csv, feather

PNG = b"\x89PNG not really"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "artifacts"))


async def publish(console, name="t", kind="dataset", **arguments):
    return await console.md.publish(await console.md.draft(kind, name, **arguments))


async def page(console, version, **parameters):
    response = await console.get(f"/artifacts/{version.id}/data", params=parameters)
    assert response.status_code == 200
    return response.text


async def test_rows_profile_diff_and_suspected_cells_are_shown_as_text(console):
    await publish(console, data={"id": [1, 2], "label": ["old", "b"]}, key="id")
    version = await publish(console, data={"id": [1, 2], "label": ["<script>", "b"]}, key="id")
    found = {"made_by": "synod data check", "wrong_cells": 1, "cells": [[1, "label", 0.9]], "details": [["b", "<c>"]]}
    await publish(console, "errors", "annotation", of=[version], properties=found)
    await publish(console, "broken", "annotation", of=[version], properties=found | {"cells": 1, "profile": []})
    text = await page(console, version, **{"with": "t@1.0.0"})
    for part in ("<td>&lt;script&gt;</td>", "2 rows, 0 duplicates", "<del>old</del>", "<ins>&lt;c&gt;</ins>"):
        assert part in text
    assert "<script>" not in text
    assert f"/artifacts/{version.id}/data" in (await console.get(f"/artifacts/{version.id}")).text
    assert "has no split" in await page(console, version, split="x")


async def test_a_saved_diff_with_another_data_set_is_selected_too(console):
    other = await publish(console, "u", data={"id": [0]})
    _, last = [await publish(console, data={"id": [n]}) for n in range(2)]
    found = {"before": other.name, "after": last.name, "unit": "rows", "key": []}
    found |= {"added": 1, "removed": 1, "changed": 0, "unchanged": 0}
    properties = {"made_by": "synod data diff", "diff": found}
    await publish(console, "t-diff", "annotation", of=[other, last], properties=properties)
    assert '<option value="u@1.0.0" selected>' in await page(console, last)


async def test_the_selected_version_is_the_one_whose_diff_is_shown(console):
    first, _, last = [await publish(console, data={"id": [n]}) for n in range(3)]
    found = {"before": first.name, "after": last.name, "unit": "rows", "key": []}
    found |= {"added": 1, "removed": 1, "changed": 0, "unchanged": 0}
    properties = {"made_by": "synod data diff", "diff": found}
    await publish(console, "t-diff", "annotation", of=[first, last], properties=properties)
    for parameters, name in (({}, "t@1.0.0"), ({"with": "t@1.1.0"}, "t@1.1.0")):
        text = await page(console, last, **parameters)
        assert f"<h2>Changes since {name}</h2>" in text
        assert f'<option value="{name}" selected>' in text


@pytest.mark.heavy
async def test_images_are_shown_by_split(console, tmp_path):
    for name in ("train/cat/1.png", "train/dog/2.png", "test/cat/3.png"):
        (tmp_path / "images" / name).parent.mkdir(parents=True)
        (tmp_path / "images" / name).write_bytes(PNG)
    version = await publish(console, data=tmp_path / "images", copy=True)
    assert "1 sample of <b>test</b> can also be found in <b>train</b>" in await page(console, version)
    assert (await page(console, version, split="train")).count(
        f"image/png;base64,{base64.b64encode(PNG).decode()}"
    ) == 2


async def test_data_outside_the_locations_are_not_read(console, tmp_path):
    (secret := tmp_path / "secret.csv").write_text("a,b\nclassified,1\n")
    (linked := tmp_path / "artifacts/linked").mkdir(parents=True)
    (linked / "t.csv").symlink_to(secret)
    outside, inside = await publish(console, data=secret, copy=False), await publish(console, data={"a": ["x"]})
    texts = [await page(console, each) for each in (outside, await publish(console, data=linked, copy=False))]
    texts += [await page(console, await console.md.package("p", [outside]))]
    texts += [await page(console, inside, **{"with": outside.name})]
    assert all("Not everything can be shown" in text and "classified" not in text for text in texts)


async def test_a_package_with_large_annotations_is_not_read(console, monkeypatch):
    rows = await publish(console, data={"id": [1]}, key="id")
    labels = await publish(console, "labels", "annotation", of=[rows], data={"id": [1], "label": ["joined"]})
    package = await console.md.package("p", [rows, labels])
    assert "<td>joined</td>" in await page(console, package)
    monkeypatch.setattr("synod.console.pages.data.COMPUTED_BYTES_MAX", 10)
    assert "too large to read here" in await page(console, package)


@pytest.mark.heavy
@pytest.mark.parametrize("suffix", ["parquet", "arrow", "csv"])
async def test_a_preview_reads_a_limited_number_of_bytes(console, tmp_path, monkeypatch, suffix):
    write = {"parquet": pq.write_table, "arrow": feather.write_feather, "csv": csv.write_csv}[suffix]
    for part, count in enumerate((1, 5000)):
        (tmp_path / "t").mkdir(exist_ok=True)
        write(pa.table({"n": [f"part{part}row{n}" for n in range(count)]}), tmp_path / f"t/{part}.{suffix}")
    both = await publish(console, data=tmp_path / "t", copy=True)
    large = await publish(console, data=tmp_path / f"t/1.{suffix}", copy=True)
    assert "<td>part1row22</td>" in await page(console, both)
    monkeypatch.setattr("synod.console.tables.data_previews.TABLE_BYTES_MAX", 5000)
    monkeypatch.setattr("synod.console.pages.data.COMPUTED_BYTES_MAX", 0)
    text = await page(console, both)
    assert ("<td>part0row0</td>" in text, "<td>part1row22</td>" in text) == (True, False)
    assert "to read: open it in Python" in await page(console, large)


def write_workbook(path):
    with pytest.importorskip("xlsxwriter").Workbook(path) as book:
        book.add_worksheet().write_column(0, 0, ["t", *(f"{n} {'x' * 30_000}" for n in range(70))])


def write_cells(path, cells):
    with pytest.importorskip("xlsxwriter").Workbook(path) as book:
        sheet = book.add_worksheet()
        for cell in [(0, 0, "t"), *cells]:
            sheet.write(*cell)


def write_forged_parquet(path):
    """The footer understates the size of the pages."""
    pq.write_table(REPEATED, path, use_dictionary=False, column_encoding="DELTA_LENGTH_BYTE_ARRAY", compression="zstd")
    size = 2 * pq.read_metadata(path).row_group(0).column(0).total_uncompressed_size
    varint = bytes(size >> shift & 127 | 128 * (shift < 21) for shift in (0, 7, 14, 21))
    path.write_bytes(path.read_bytes().replace(varint, b"\x82\x80\x80\0"))
    assert pq.read_metadata(path).row_group(0).column(0).total_uncompressed_size == 1


def write_shared_views(path):
    one = pa.array(["x" * 10_000], pa.string_view())
    _, view, text = one.buffers()
    views = pa.Array.from_buffers(one.type, 200, [None, pa.py_buffer(view.to_pybytes()[:16] * 200), text])
    category = pa.DictionaryArray.from_arrays([0] * 200, pa.array(["a"], one.type))
    feather.write_feather(pa.table({"t": views, "c": category}), path, compression="uncompressed")


def write_shared_buffers(path, new_writer):
    """Thirty columns point at the compressed buffer of the first."""
    values = np.zeros(8000, np.int64)
    table = pa.table({f"c{n}": values for n in range(30)})
    with new_writer(path, table.schema, options=pa.ipc.IpcWriteOptions(compression="zstd")) as writer:
        writer.write_table(table)
    frame = struct.pack("<q", values.nbytes) + pa.compress(values.tobytes(), "zstd", asbytes=True)
    content, stride = path.read_bytes(), -(-len(frame) // 8) * 8
    for n in range(1, 30):
        content = content.replace(struct.pack("<qq", n * stride, len(frame)), struct.pack("<qq", 0, len(frame)))
    head, _, tail = content.partition(frame)
    path.write_bytes(head + frame + tail.replace(frame, bytes(len(frame))))


REPEATED = pa.table({"t": ["x" * 10_000] * 200})
EXPANDING = {
    "dictionary.parquet": lambda path: pq.write_table(REPEATED, path),
    "plain.parquet": lambda path: pq.write_table(REPEATED, path, use_dictionary=False, compression="zstd"),
    "nested.parquet": lambda path: pq.write_table(pa.table({"t.u": [[{"v": "x" * 10_000}] * 200]}), path),
    "zeros.parquet": lambda path: pq.write_table(pa.table({"t": [[0.0] * 250_000]}), path),
    "zstd.arrow": lambda path: feather.write_feather(REPEATED, path, compression="zstd"),
    "lz4.arrow": lambda path: feather.write_feather(REPEATED, path, compression="lz4"),
    "t.jsonl.gz": lambda path: path.write_bytes(gzip.compress(b'{"t": "%s"}' % (b"x" * 2_000_000))),
    "t.csv.gz": lambda path: path.write_bytes(gzip.compress(b"n,t\n" + b"1,%s\n" % (b"x" * 10_000) * 200)),
    "t.xlsx": write_workbook,
    "sparse.xlsx": lambda path: write_cells(path, [(20_000, 3, 1)]),
    "shared.xlsx": lambda path: write_cells(path, [(n, 0, "x" * 10_000) for n in range(1, 200)]),
    "view.arrow": write_shared_views,
    "forged.parquet": write_forged_parquet,
    "view.parquet": lambda path: pq.write_table(REPEATED.cast(pa.schema({"t": pa.string_view()})), path),
}


@pytest.mark.heavy
@pytest.mark.parametrize("name", EXPANDING)
async def test_a_small_file_is_not_decoded_without_limit(console, tmp_path, monkeypatch, name):
    EXPANDING[name](tmp_path / name)
    version = await publish(console, data=tmp_path / name, copy=True)
    monkeypatch.setattr("synod.console.pages.data.AUTOMATIC_BYTES_MAX", 100_000)
    text = await page(console, version)
    assert ("Compute the profile" in text, "Not everything" in text) == (True, False)
    monkeypatch.setattr("synod.console.pages.data.COMPUTED_BYTES_MAX", 100_000)
    for parameters in ({"profile": 1}, {"with": version.name}):
        assert "when decoded" in await page(console, version, **parameters)
    monkeypatch.setattr("synod.console.tables.data_previews.TABLE_BYTES_MAX", 100_000)
    assert "when decoded" in await page(console, version)


@pytest.mark.parametrize("new_writer", [pa.ipc.new_file, pa.ipc.new_stream])
async def test_columns_that_share_a_buffer_are_not_decoded(console, tmp_path, new_writer):
    write_shared_buffers(tmp_path / "t.arrow", new_writer)
    version = await publish(console, data=tmp_path / "t.arrow", copy=True)
    assert "when decoded" in await page(console, version, profile=1)


async def test_annotations_are_not_decoded_without_limit(console, monkeypatch):
    rows = await publish(console, data={"id": range(200)}, key="id")
    labels = await publish(console, "labels", "annotation", of=[rows], data=REPEATED.add_column(0, "id", [range(200)]))
    monkeypatch.setattr("synod.console.pages.data.COMPUTED_BYTES_MAX", 100_000)
    assert "when decoded" in await page(console, await console.md.package("p", [rows, labels]))


@pytest.mark.heavy
async def test_columns_that_arrow_cannot_read_as_a_dictionary_are_shown(console, tmp_path):
    pq.write_table(pa.table({"t": pa.array(["cell"], pa.string_view())}), tmp_path / "view.parquet")
    delta = {"use_dictionary": False, "column_encoding": "DELTA_BYTE_ARRAY"}
    pq.write_table(pa.table({"t": ["cell"]}), tmp_path / "delta.parquet", **delta)
    views = pa.array([[("k", "v")]], pa.map_(pa.string_view(), pa.string_view()))
    pq.write_table(pa.table({"t": ["cell"], "m": views}), tmp_path / "map.parquet")
    for name in ("view.parquet", "delta.parquet", "map.parquet"):
        assert "<td>cell</td>" in await page(console, await publish(console, data=tmp_path / name, copy=True))


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not enforce the memory limit")
def test_a_sheet_that_would_exhaust_the_memory_exceeds_every_limit(tmp_path):
    from synod.datasets.content.tables.sheet_size import measure_sheet

    write_cells(tmp_path / "t.xlsx", [(100_000, 900, 1)])
    assert measure_sheet((tmp_path / "t.xlsx").read_bytes(), "Sheet1") == sys.maxsize


async def test_periods_are_shown_as_text(console):
    pd = pytest.importorskip("pandas")
    version = await publish(console, data=pd.DataFrame({"month": pd.period_range("2020-01", periods=2, freq="M")}))
    assert "<td>2020-02</td>" in await page(console, version)


async def test_the_models_and_runs_that_used_a_version_are_linked_and_its_duplicates_named(console):
    md = console.md
    version = await publish(console, data={"id": ["<a>", "<b>"], "text": ["NA", "NA"]}, key="id")
    await md.define_type("Train", kind="execution")
    run, model = await md.put_execution("Train", name="<run>"), await publish(console, "net", "model")
    await md.put_input(execution=run, artifact=await md.package("p", [version]))
    await md.put_output(run, model)
    await md.alias("net@live", model)
    text = await page(console, version)
    for part in ("1 model, 1 run", "net@live", "&lt;run&gt;", "p@1.0.0", "id=&lt;b&gt;</b> repeats id=&lt;a&gt;"):
        assert part in text
    for link in (f"/runs/{run.id}", f"/artifacts/{model.id}"):
        assert f'href="{link}"' in text
        assert (await console.get(link)).status_code == 200


async def test_findings_elsewhere_do_not_hide_a_package_and_are_not_read(console, tmp_path):
    (file := tmp_path / "findings.csv").write_text("id,value\n1,classified\n")
    rows = await publish(console, data={"id": [1], "a": ["shown"]}, key="id")
    note = await publish(
        console, "e", "annotation", of=[rows], data=file, copy=False, properties={"made_by": "synod data check"}
    )
    text = await page(console, await console.md.package("p", [rows, note]))
    assert "<td>shown</td>" in text
    assert "classified" not in text + await page(console, note)


@pytest.mark.heavy
async def test_the_columns_that_the_leak_check_left_out_are_named(console, tmp_path):
    (directory := tmp_path / "splits").mkdir()
    (directory / "train.csv").write_text("a,b,<y>\n1,2,0\n3,4,1\n")
    (directory / "test.csv").write_text("a,b\n5,6\n")
    version = await publish(console, data=directory, copy=True)
    assert "<b>test</b> has no values in &lt;y&gt;, so it is compared" in await page(console, version)


async def test_the_pages_of_a_version_and_the_lists_show_its_verdict(console):
    version = await publish(console, data={"id": [1]})
    await console.md.record_check(version, "<b>ids", passed=False, violations=1200, rows=5000)
    await console.md.record_check(version, "schema", passed=True)
    for path in ("/versions", "/versions?name=t", f"/artifacts/{version.id}", f"/artifacts/{version.id}/data"):
        text = (await console.get(path)).text
        assert '<span class="state failed">failed</span>' in text
        assert ("&lt;b&gt;ids" in text and "1,200" in text) == path.startswith("/artifacts")
        assert "synod.check." not in text
