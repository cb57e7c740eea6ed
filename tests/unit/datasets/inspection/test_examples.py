"""The SQL example: its grammar, its network and an end-to-end run."""

import random

import numpy as np
import pytest

from synod.datasets.inspection.examples.grammar import draw, lark_grammar, queries
from synod.datasets.inspection.examples.network import gradients, train


def test_queries_are_different_and_the_grammar_allows_them():
    lark = pytest.importorskip("lark")
    found = queries(300)
    assert len(set(found)) == 300
    parser = lark.Lark(lark_grammar(), start="query", parser="lalr")
    for text in found:
        parser.parse(text)
    assert draw(random.Random(3)) == draw(random.Random(3))


def test_the_gradients_of_the_network_match_its_loss():
    network, _ = train(["abba", "baab"], units=5, steps=1, batch=2)
    for name, weight in network.weights.items():
        network.weights[name] = weight.astype(float)
    codes = np.stack([network.codes("abba"), network.codes("baab")])
    _, slopes = gradients(network, codes)
    for name, weight in network.weights.items():
        place = np.unravel_index(int(np.abs(slopes[name]).argmax()), weight.shape)
        kept = weight[place]
        losses = []
        for change in (1e-3, -1e-3):
            weight[place] = kept + change
            losses.append(gradients(network, codes)[0])
        weight[place] = kept
        assert slopes[name][place] == pytest.approx((losses[0] - losses[1]) / 2e-3, rel=2e-2)


@pytest.mark.heavy
def test_the_example_runs_from_queries_to_a_page(tmp_path, capsys):
    pytest.importorskip("lark")
    from synod.metadata.examples import sql

    arguments = ["--records", "700", "--units", "16", "--steps", "40", "--store", "memory:"]
    assert sql.main([*arguments, "--output", str(tmp_path / "found"), "--page", str(tmp_path / "page.html")]) == 0
    output = capsys.readouterr().out
    assert "synod.dataset:sql-queries@1.0.0" in output
    assert "rule " in output
    assert "rule where" in (tmp_path / "page.html").read_text(encoding="utf-8")
