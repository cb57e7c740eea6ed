"""The record of an export fits MLflow's tags, and any user can edit those."""

import random

from synod.metadata.mlflow.importer.copies.marks import ExportRecord


def filled(count):
    record = ExportRecord("store", {})
    record.add({f"tags.{number}": "value" for number in range(count)})
    return record


def test_a_large_record_is_split_and_a_write_changes_one_part():
    before = filled(450).to_tags()
    assert max(map(len, before.values())) <= 5000
    record = ExportRecord("store", before)
    assert record.entries == filled(450).entries
    record.add({"tags.7": "other"})
    assert (len(record.to_tags().items() - before.items()), record.serial) == (1, 2)
    assert not ExportRecord("another", before).exists


def test_a_damaged_record_counts_as_missing():
    rng, ((key, text),) = random.Random(1), filled(3).to_tags().items()
    for _ in range(500):
        at = rng.randrange(len(text))
        record = ExportRecord("store", {key: text[:at] + rng.choice("\0\n=-é٣") + text[at + rng.randrange(9) :]})
        assert (record.exists, record.entries) == (False, {})
