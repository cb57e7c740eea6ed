"""Model merging, early stopping, streaming and caching save work without changing scores."""

import tempfile

import numpy as np
import pytest

from synod.datasets.inspection import (
    Cache,
    Correlation,
    InspectionError,
    Model,
    annotated,
    hypothesis,
    inspect,
    ngrams,
    read,
)

from .conftest import Letters, texts

pytestmark = pytest.mark.heavy

RECORDS = texts(3000)
GRAMS = ngrams("a", "b", "ab")


def test_disabling_the_optimizations_changes_no_score(letters):
    measures = ("correlation", "logistic l2")
    plain = inspect(letters, RECORDS, GRAMS, measures, merged=False, early=False, streaming=False)
    for merged, streaming in ((True, True), (False, True), (True, False)):
        found = inspect(letters, RECORDS, GRAMS, measures, merged=merged, early=False, streaming=streaming)
        for measure in measures:
            np.testing.assert_allclose(found.sheet(measure).score, plain.sheet(measure).score, atol=2e-3)
    early = inspect(letters, RECORDS, GRAMS, measures)
    assert early.records < plain.records == len(RECORDS)
    for measure in measures:
        sheet, wanted = early.sheet(measure), plain.sheet(measure).score
        assert ((sheet.low <= wanted) & (wanted <= sheet.high)).all()


def test_reading_ends_when_every_interval_is_narrow(letters):
    findings = inspect(letters, RECORDS, GRAMS, Correlation(precision=0.1))
    sheet = findings.sheet("correlation")
    assert letters.records == findings.records == 1024
    assert (sheet.high - sheet.low <= 0.2).all()
    assert inspect(letters, RECORDS, GRAMS, Correlation(precision=0.001)).records == len(RECORDS)


def test_hypotheses_finish_individually_and_keep_their_scores(letters):
    # The first interim analysis has too few records with this label.
    given = [*GRAMS, annotated({"rare": np.random.default_rng(0).random(len(RECORDS)) < 0.02})]
    findings = inspect(letters, RECORDS, given, Correlation(precision=0.2))
    assert findings.records == 2048
    first = inspect(letters, RECORDS, GRAMS, Correlation(precision=0.2))
    assert first.records == 1024
    np.testing.assert_array_equal(findings.sheet("correlation").score[:, :3], first.sheet("correlation").score)
    assert (findings.sheet("correlation").high[:, 3] < 0.4).all()


def test_a_very_rare_hypothesis_is_reported_without_an_interval(letters):
    records = texts(20_000, longest=6)
    labels = np.zeros(len(records))
    labels[:3] = 1
    findings = inspect(letters, records, annotated({"rare": labels}), Correlation(precision=0.2))
    assert findings.records < len(records)
    assert {(each.low, each.high, each.believed) for each in findings} == {(-1.0, 1.0, False)}


def test_a_second_inspection_of_the_same_blocks_reads_the_cache(letters, tmp_path):
    asked = []

    def own(block):
        asked.append(len(block))
        return [[letter == "c" for letter in text] for text in block]

    model = Model("letters", letters, version="1")
    first = inspect(model, RECORDS, [GRAMS, hypothesis("own", own, key="1")], cache=tmp_path)
    read_, count = letters.records, len(asked)
    assert read_ == first.records
    assert sum(asked) == first.records
    second = inspect(model, RECORDS, [GRAMS, hypothesis("own", own, key="1")], cache=tmp_path)
    assert (letters.records, len(asked)) == (read_, count)
    np.testing.assert_array_equal(second.sheet("correlation").score, first.sheet("correlation").score)
    # Another hypothesis on the same activations.
    inspect(model, RECORDS, ngrams("d"), "correlation", cache=tmp_path)
    assert letters.records == read_
    # Other weights or data miss the cache.
    inspect(Model("letters", letters, version="2"), RECORDS, GRAMS, "correlation", cache=tmp_path)
    assert letters.records > read_
    read_ = letters.records
    inspect(model, RECORDS[1:], GRAMS, "correlation", cache=tmp_path)
    assert letters.records > read_


def test_unversioned_functions_are_not_cached(letters, tmp_path):
    for _ in range(2):
        inspect(letters, RECORDS[:600], GRAMS, "correlation", cache=tmp_path)
    assert letters.records == 1200


def test_a_cache_stays_within_its_limit_and_replaces_corrupt_files(letters, tmp_path):
    cache = Cache(tmp_path, bytes_max=300_000)
    arrays = [np.full(10_000, number, np.float32) for number in range(20)]
    for number, array in enumerate(arrays):
        assert (cache.put(str(number), array) == array).all()
    files = list(tmp_path.glob("*/*.npy"))
    assert 4 < len(files) < 8
    assert sum(file.stat().st_size for file in files) <= 300_000
    assert cache.get("0") is None
    assert cache.get("19")[0] == 19
    for file in files:
        file.write_bytes(file.read_bytes()[:200])
    assert cache.get("19") is None


def test_spooling_leaves_no_files_behind(letters, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    waiting = []

    def own(block):
        waiting.append(list(tmp_path.iterdir()))
        return letters(block)

    inspect(own, RECORDS[:1500], GRAMS, "logistic l2", early=False)
    assert waiting == [[], [], []]


def test_several_models_and_layers_are_told_apart():
    def both(block):
        return {"first": Letters(strength=3)(block), "last": Letters(strength=0)(block)}

    findings = inspect({"a": both, "b": Letters(strength=1)}, texts(2000), ngrams("a"), "correlation")
    scores = {(each.model, each.layer): each.score for each in findings if each.unit == 0}
    assert scores["a", "first"] > scores["b", ""] > 0.3
    assert abs(scores["a", "last"]) < 0.1
    with pytest.raises(InspectionError, match="3 of the sheets"):
        findings.sheet("correlation")
    assert findings.strongest(1)[0].layer == "first"


def test_the_inspection_is_an_execution_between_its_inputs_and_findings(letters, tmp_path):
    from replica.client import connect
    from synod.datasets.inspection import Records
    from synod.metadata import Metadata

    with connect("memory:") as store:
        md = Metadata(store)
        data = md.publish(md.draft("dataset", "letters"))
        md.define_type("Model")
        weights = md.put_artifact("Model", name="letters")
        model = Model("letters", letters, version="1", artifact=weights)
        records = Records(texts(1500), artifact=data)
        output = tmp_path / "findings.jsonl"
        findings = inspect(model, records, GRAMS, metadata=md, output=output, context="looking inside")
        found = md.lineage(findings.execution, direction="both")
        assert {node.label for node in found.nodes.values()} >= {data.label, weights.label}
        (made,) = md.find("Findings", "properties.believed > 0 AND context = 'looking inside'")
        assert made.uri != output.as_uri()
        with md.open(made).open() as copy:
            assert copy.read() == output.read_bytes()
        assert made.custom["strongest"][0]["hypothesis"] == "1-gram a"
        about, lines = read(output)
        assert lines == list(findings)
        assert about["records"] == findings.records == findings.execution.properties["records"]

        def broken(_block):
            raise MemoryError("out of memory")

        with pytest.raises(MemoryError):
            inspect(broken, records, GRAMS, metadata=md, output=output)
        assert [each.state for each in md.find("Inspection", order_by="created")] == ["COMPLETE", "FAILED"]
        with pytest.raises(InspectionError, match="requires output="):
            inspect(model, records, GRAMS, metadata=md)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ((Letters(), ["ab"], [*GRAMS, *GRAMS]), "each with a unique name; duplicates: \\['1-gram a'"),
        ((Letters(), ["ab"], GRAMS, "spearman"), "no measure 'spearman'; there are \\['correlation'"),
        ((Letters(), ["ab", ""], GRAMS), "a record is empty"),
        ((7, ["ab"], GRAMS), "int is not a model"),
        (([], ["ab"], GRAMS), "at least one model"),
        ((Letters(), ["ab"], 7), "7 is not a hypothesis"),
        ((lambda block: [np.full((len(text), 1), np.nan) for text in block], ["ab"], GRAMS), "not finite"),
    ],
)
def test_invalid_arguments_are_rejected(arguments, text):
    with pytest.raises(InspectionError, match=text):
        inspect(*arguments)


def test_a_single_record_is_scored_but_not_significant(letters):
    findings = inspect(letters, ["abc"], GRAMS, ("correlation", "logistic l2"))
    assert not any(each.believed for each in findings)
