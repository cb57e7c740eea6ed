"""The HTML report of an inspection, including escaping."""

import re
from html.parser import HTMLParser

import numpy as np
import pytest

from replica.text.output import printable
from synod.datasets.inspection import LogisticProbe, Model, hypothesis, inspect, ngrams

from .conftest import Letters, texts

pytestmark = pytest.mark.heavy

HOSTILE = "<script>alert(1)</script>'\"&amp;\n<b>"


class Tags(HTMLParser):
    """Which tags there are, and the text between them."""

    def __init__(self, page):
        super().__init__()
        self.tags, self.text = set(), []
        self.feed(page)

    def handle_starttag(self, tag, attrs):
        self.tags.add(tag)
        assert not [name for name, _ in attrs if name.startswith("on")]

    def handle_data(self, data):
        self.text.append(data)


def test_names_with_markup_stay_text():
    own = hypothesis(HOSTILE, lambda block: [[letter == "a" for letter in text] for text in block])
    findings = inspect({HOSTILE: lambda block: {HOSTILE: Letters()(block)}}, texts(1500), own)
    found = Tags(findings.page(HOSTILE))
    assert not found.tags & {"script", "b"}
    assert found.text.count(printable(HOSTILE)) >= 5


def test_the_heat_map_has_a_row_per_hypothesis_and_a_column_per_unit(letters):
    findings = inspect(letters, texts(1500), ngrams("a", "b", "c"))
    page = findings.page()
    (image,) = re.findall(r"base64,([^']+)'", page)
    import base64
    import zlib

    data = base64.b64decode(image)
    assert data[:8] == b"\x89PNG\r\n\x1a\n"
    assert (int.from_bytes(data[16:20]), int.from_bytes(data[20:24])) == (6, 3)
    begin = data.index(b"IDAT")
    pixels = np.frombuffer(zlib.decompress(data[begin + 4 :]), np.uint8).reshape(3, 1 + 3 * 6)[:, 1:].reshape(3, 6, 3)
    # The strongest pair is the darkest.
    assert divmod(int(pixels.sum(axis=2).argmin()), 6) == (0, 0)
    assert "majority" in page


def test_the_report_says_when_nothing_is_significant(letters):
    findings = inspect(letters, texts(600), {"coin": lambda block: [len(text) % 2 for text in block]}, "correlation")
    assert "No significant findings" in findings.page()


def test_top_examples_highlight_the_tokens_that_a_unit_responds_to():
    def network(block):
        return [[[word == "<b>", -len(word) * (word == "<b>")] for word in text.split()] for text in block]

    draw = np.random.default_rng(0)
    data = [" ".join(draw.choice(["<b>", "plain", "words"], 4)) for _ in range(200)]
    findings = inspect(Model("net", network, tokenizer=str.split), data, ngrams("<b>"), "correlation")
    assert {each.unit for each in findings.examples} == {0, 1}
    for examples in findings.examples.values():
        assert "".join(piece for piece, _ in examples[0].pieces) == data[examples[0].record]
    assert set(re.findall(r"<mark[^>]*>([^<]*)", findings.page())) == {"&lt;b&gt;"}
    assert "b" not in Tags(findings.page()).tags


def test_top_examples_are_the_extremes_of_all_blocks(letters):
    data = texts(400, longest=90)
    findings = inspect(letters, data, ngrams("a"), "correlation", block_records=50, early=False)
    peaks = np.array([rows[:, 0].max() for rows in letters(data)])
    assert [each.record for each in findings.examples[findings.strongest(1)[0]]] == np.argsort(-peaks)[:3].tolist()


def test_axes_are_labelled_and_a_probe_names_its_score_beside_the_baselines(letters):
    findings = inspect(letters, texts(600), ngrams("a"), ["correlation", LogisticProbe(judgement="f1")])
    page = findings.page()
    assert {"unit", "hypothesis", "0", "5"} <= set(Tags(page[page.index("<svg") : page.index("</svg>")]).text)
    assert "<th>f1<th>interval<th>baseline: majority f1<th>baseline: random f1" in page
    assert f"{findings.sheet('random f1').score[0, 0]:.3f}" in page
