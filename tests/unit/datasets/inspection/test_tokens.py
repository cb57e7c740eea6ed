"""Labels of characters reach the tokens that cover them, and what cannot be aligned is refused."""

import re

import numpy as np
import pytest

from synod.datasets.inspection import (
    InspectionError,
    Model,
    Tokenizer,
    WrongLabels,
    WrongShape,
    annotated,
    categorical,
    inspect,
    numeric,
    patterns,
)

pytestmark = pytest.mark.heavy

DRAW = np.random.default_rng(0)
TEXTS = [" ".join(DRAW.choice(["one", "three", "12", "7", "4567"], DRAW.integers(3, 7))) for _ in range(200)]
DIGIT = patterns({"digit": r"\d"})


def padded(rows, width, *, left=False):
    """One unit per position; padding holds a value that would distort any score."""
    found = np.full((len(rows), width or max(map(len, rows)), 1), 9.0)
    for row, values in zip(found, rows, strict=True):
        row[slice(-len(values), None) if left else slice(len(values)), 0] = values
    return found


def per_word(width, **options):
    return lambda block: padded([[word.isdigit() for word in text.split()] for text in block], width, **options)


def score(model, data=TEXTS, hypotheses=DIGIT, **options):
    return inspect(model, data, hypotheses, "correlation", **options).sheet("correlation").score[0, -1]


@pytest.mark.parametrize("width", [None, 6, max(map(len, TEXTS)), 40, 512])
def test_tokens_are_not_taken_for_characters(width):
    with pytest.raises(WrongShape, match="tokenizer="):
        score(per_word(width))
    assert score(Model("words", per_word(width), tokenizer=str.split)) == pytest.approx(1)


def test_word_pieces_are_not_taken_for_the_words_of_a_list():
    def pieces(block):
        return padded([[word.isdigit() for word in words for _ in word[::2]] for words in block], 32)

    lists = [text.split() for text in TEXTS]
    with pytest.raises(WrongShape, match="tokenizer="):
        score(pieces, lists, annotated({"digit": [[word.isdigit() for word in words] for words in lists]}))


def test_characters_shifted_by_a_start_token_are_refused():
    with pytest.raises(WrongShape, match="tokenizer="):
        score(lambda block: padded([[0, *map(str.isdigit, text)] for text in block], None))


@pytest.mark.parametrize("width", [None, 64])
def test_a_padded_model_of_characters_needs_no_tokenizer(width):
    assert score(lambda block: padded([list(map(str.isdigit, text)) for text in block], width)) == pytest.approx(1)


def test_a_model_that_cannot_be_checked_declares_its_characters():
    known = {text: list(map(str.isdigit, text)) for text in TEXTS}

    def lookup(block):
        return padded([known[text] for text in block], 64)

    with pytest.raises(WrongShape, match="tokenizer='characters'"):
        score(lookup)
    assert score(Model("lookup", lookup, tokenizer="characters")) == pytest.approx(1)


def test_left_padding_and_special_tokens_are_masked():
    def network(block):
        return padded([[5, *(word.isdigit() for word in text.split()), 5] for text in block], 16, left=True)

    def offsets(text):
        return [None, *(match.span() for match in re.finditer(r" ?\S+", text)), (0, 0)]

    tokenizer = Tokenizer(offsets, padding_side="left", overlap="exact")
    assert score(Model("net", network, tokenizer=tokenizer)) == pytest.approx(1)


def pairs(text):
    return re.findall(r"\S\S?", text)


@pytest.mark.parametrize(
    ("pool", "combine"), [("mean", np.mean), ("max", max), ("first", lambda x: x[0]), ("last", lambda x: x[-1])]
)
def test_word_pieces_are_pooled_on_request(pool, combine):
    def values(text):
        return [ord(piece[-1]) % 7 for piece in pairs(text)]

    model = Model("net", lambda block: padded(list(map(values, block)), None), tokenizer=pairs, pool=pool)
    words = " ".join(TEXTS).split()
    direct = np.corrcoef([combine(values(word)) for word in words], [word.isdigit() for word in words])[0, 1]
    assert score(model) == pytest.approx(direct, abs=1e-5)


@pytest.mark.parametrize(("overlap", "words"), [("any", {"7", "4567"}), ("all", {"7"}), ("first", {"7"})])
def test_a_token_that_a_hypothesis_covers_in_part(overlap, words):
    def network(block):
        return padded([[word in words for word in text.split()] for text in block], 8)

    seven = patterns({"seven": "7"})
    assert score(Model("net", network, tokenizer=Tokenizer(str.split, overlap=overlap)), TEXTS, seven) > 0.9999
    with pytest.raises(WrongLabels, match="differs within the token '4567'"):
        score(Model("net", network, tokenizer=Tokenizer(str.split, overlap="exact")), TEXTS, seven)


def test_tokens_get_the_mean_number_and_the_most_frequent_class():
    model = Model("net", per_word(8), tokenizer=str.split)
    digits = [[character.isdigit() for character in text] for text in TEXTS]
    assert score(model, TEXTS, numeric("share", digits)) == pytest.approx(1)
    assert score(model, TEXTS, categorical("digit", digits)) == pytest.approx(1)


def test_models_with_different_tokenizers_are_inspected_together():
    def by_pairs(block):
        return padded([[piece.isdigit() for piece in pairs(text)] for text in block], None)

    models = {"words": Model("", per_word(8), tokenizer=str.split), "pairs": Model("", by_pairs, tokenizer=pairs)}
    findings = inspect(models, TEXTS, DIGIT, "correlation")
    assert [sheet.score[0, 0] for sheet in findings.sheets] == pytest.approx([1, 1])


def test_the_cache_tells_pooled_from_unpooled(tmp_path):
    def network(block):
        return padded([[len(piece) for piece in pairs(text)] for text in block], None)

    models = [Model("net", network, "1", tokenizer=pairs, pool=pool) for pool in (None, "mean", None, "mean")]
    assert [score(model, cache=tmp_path) for model in models] == [score(model) for model in models]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"tokenizer": pairs}, "returned 6 positions for a record of"),
        ({"tokenizer": lambda text: text.upper().split()}, "is not the next part"),
        ({"tokenizer": lambda text: [1, 2]}, r"not a \(start, end\)"),
        ({"tokenizer": lambda text: []}, "has no tokens"),
        ({"tokenizer": "bert-base-uncased"}, "huggingface_model"),
        ({"pool": "mean"}, "pool needs a tokenizer"),
        ({"tokenizer": str.split, "pool": "median"}, "pool must be one of"),
    ],
)
def test_a_tokenizer_that_does_not_fit_is_refused(options, text):
    with pytest.raises(InspectionError, match=text):
        score(Model("net", per_word(6), **options))


def test_padded_labels_that_may_be_per_token_are_refused():
    with pytest.raises(WrongShape, match="per token or per character"):
        score(
            Model("net", per_word(40), tokenizer=str.split),
            TEXTS,
            annotated({"digit": per_word(40)(TEXTS)[..., 0] == 1}),
        )


def test_a_release_of_tokenizers_without_offsets_is_rejected_with_the_remedy():
    source = type("Tokenizer", (), {"__module__": "tokenizers", "to_str": lambda _: "{}"})()
    with pytest.raises(InspectionError, match="tokenizers<1"):
        Tokenizer(source)
