"""Backward compatibility of manifests. `tests/formats/content-N.json` was written when layout N was introduced."""

import base64
import gzip
import hashlib
import json
from pathlib import Path

import pytest

from synod.datasets.content import ContentError
from synod.datasets.content.manifest import LAYOUT, MANIFEST, Manifest
from tests.formats import __file__ as formats

SAMPLES = sorted(Path(formats).parent.glob("content-*.json"))


def test_there_is_a_sample_of_each_layout():
    assert [path.name for path in SAMPLES] == [f"content-{number}.json" for number in range(1, LAYOUT + 1)]


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda path: path.stem)
def test_tables_of_every_layout_are_read(md, tmp_path, sample):
    stored = json.loads(sample.read_text(encoding="utf-8"))
    for each in stored.get("directories", []):
        root = tmp_path / each["name"]
        for name, content in each["contents"].items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(base64.b64decode(content))
        properties = {MANIFEST: each["manifest"]}
        draft = md.draft("dataset", "old", uri=f"{root.as_uri()}/", digest=each["digest"], properties=properties)
        assert json.loads(json.dumps(list(md.open(draft)), default=bytes.decode)) == each.get("samples", stored["rows"])
    for each in stored["files"]:
        path = tmp_path / each["name"]
        path.write_bytes(base64.b64decode(each["content"]))
        draft = md.draft(
            "dataset", "old", uri=path.as_uri(), digest=each["digest"], properties={MANIFEST: each["manifest"]}
        )
        assert json.loads(json.dumps(md.open(draft).to_arrow().to_pylist(), default=str)) == stored["rows"]


def test_a_later_layout_is_refused():
    with pytest.raises(ContentError, match="upgrade"):
        Manifest.of_property({"layout": LAYOUT + 1}, "d@1.0.0")


def layout_1(md, path, content, uri, **fields):
    path.write_bytes(content)
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    manifest = {"files": [{"name": uri.rpartition("/")[2], "size": len(content), "digest": digest}], **fields}
    return md.open(md.draft("dataset", "old", uri=uri, digest=digest, properties={MANIFEST: manifest}))


def test_layout_1_is_parsed_as_it_was_at_publication(md, tmp_path):
    form = {"way": "plain", "delimiter": ",", "columns": [["a\nb", "double"]]}
    path = tmp_path / "t.csv"
    data = layout_1(md, path, b'"a\nb"\n3.1\n3.10\n', path.as_uri(), format="csv", form=form)
    assert (len(data), data[:]) == (2, [{"a\nb": 3.1}] * 2)


def test_a_table_that_layout_1_did_not_recognise_is_read(md, web):
    data = layout_1(md, web.root / "t.csv.gz", gzip.compress(b"a\n1\n"), web.url("t.csv.gz?key=1"))
    assert list(data) == [{"a": 1}]
