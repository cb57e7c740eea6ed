"""What moves and exports store, as it was first written, keeps its meaning."""

from pathlib import Path

import msgspec
import pytest

from synod.metadata.mlflow.importer.baselines import Baseline, hash_file
from synod.metadata.mlflow.importer.copies.marks import STORE_TAG, UID_TAG, ExportRecord, hash_value
from synod.metadata.model.homes import IMPLICIT_ROLE
from synod.metadata.runs.lifecycle.moves import MoveIntent
from synod.metadata.runs.lifecycle.records import Attempt, Begin
from synod.metadata.storage.audit_records import decode_audit_record
from synod.metadata.storage.keys import Keys
from synod.metadata.traces.model import TraceRecord

SAMPLE = msgspec.json.decode((Path(__file__).parent / "metadata/moves-1.json").read_bytes())


def test_an_unfinished_move_is_found_and_read():
    assert Keys("md/").move(7).decode() == SAMPLE["intent key"]
    intent = msgspec.msgpack.decode(bytes.fromhex(SAMPLE["intent"]), type=MoveIntent)
    assert (intent.run, intent.target, intent.left, intent.children_from) == (7, 3, {2}, {2, 3})


def test_a_moved_trace_names_the_experiment_of_its_client():
    record = msgspec.json.decode(SAMPLE["trace"], type=TraceRecord)
    assert (record.experiment, record.logged_to) == (3, 2)


def test_both_formats_of_the_tag_on_exported_files_are_read(monkeypatch):
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    marks = pytest.importorskip("synod.metadata.mlflow.exporter.files").FilesMark
    assert [marks.parse(tag) for tag in SAMPLE["files tags"]] == [("5d41", False, []), ("5d41", True, ["7d79"])]


def test_the_record_of_an_export_is_read():
    record = ExportRecord("5d41", SAMPLE["export record"])
    assert record.entries == {hash_value("tags.note"): (hash_value("ours"), 1)}
    baseline = msgspec.msgpack.decode(bytes.fromhex(SAMPLE["baseline of a copy"]), type=Baseline)
    assert (baseline.export_serial, baseline.added) == (1, {hash_value("metrics.loss")})


def test_an_implicit_membership_keeps_its_role():
    assert SAMPLE["implicit role"] == IMPLICIT_ROLE


def test_a_baseline_is_read_with_and_without_the_files_that_were_imported():
    earlier, later = (msgspec.msgpack.decode(bytes.fromhex(each), type=Baseline) for each in SAMPLE["baselines"])
    assert (earlier.files, later.files) == (set(), {hash_file("notes.txt", "sha256:5d41")})


def test_a_copy_names_its_original_and_the_store_of_its_record():
    marks = SAMPLE["marks of a copy"]
    assert marks[UID_TAG] == "7-1000"
    assert ExportRecord(marks[STORE_TAG], SAMPLE["export record"]).exists


def test_a_spool_says_whether_its_caller_has_named_default():
    assert msgspec.msgpack.decode(bytes.fromhex(SAMPLE["begin of a child"]), type=Begin).default_is_implicit
    assert msgspec.msgpack.decode(bytes.fromhex(SAMPLE["attempt that names default"]), type=Attempt).names_default


def test_an_audit_record_keeps_what_webhooks_need():
    record = decode_audit_record(bytes.fromhex(SAMPLE["audit record"]))
    assert (record.is_import, record.is_run_inferred) == (True, True)
    assert (record.unchanged_tags, record.unchanged_aliases) == ({"k": "v"}, {"net@best": 7})
