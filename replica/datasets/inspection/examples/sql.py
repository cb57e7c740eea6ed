"""What has a network learnt of SQL by predicting its characters? ``python -m replica.datasets.inspection.examples.sql``

Queries are drawn from a small grammar (`grammar`), a recurrent network learns to predict each next character
(`network`), and a hundred hypotheses are held against its units: the grammar's rules with their edges, words, and
the most frequent pairs and triples of characters. Everything is made here, from a seed; nothing but the extra
``inspection`` is needed.

With ``--store ENDPOINTS`` (``memory:`` for one in this process) data and network become artifacts, and the inspection
an execution between them and its findings. ``--page FILE`` writes the page.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Any, Final

import numpy as np

from replica.client import connect
from replica.datasets.inspection import Findings, Hypotheses, Model, Records, frequent_ngrams, inspect, rules, words
from replica.datasets.inspection.examples.grammar import RULES, START, lark_grammar, queries
from replica.datasets.inspection.examples.network import Network, train
from replica.datasets.inspection.records import digest
from replica.metadata import Metadata
from replica.metadata.rendering.graphs import tree

WORDS: Final = ("SELECT", "FROM", "WHERE", "AND", "OR", "ORDER", "BY", "DESC", "LIMIT", "MAX", "COUNT", "AVG")
HYPOTHESES: Final = 100


def hypotheses(texts: list[str], count: int = HYPOTHESES) -> list[Hypotheses]:
    """So many of them: rules and their edges, words, and as many n-grams as are missing."""
    # Every character belongs to a query, which says nothing.
    found = [rules(lark_grammar(), [name for name in RULES if name != START], start=START, parser="lalr", edges=True)]
    found += words(*WORDS)
    missing = count - sum(len(each.names) for each in found)
    pairs = missing // 2
    return [*found, *frequent_ngrams(texts, 2, pairs), *frequent_ngrams(texts, 3, missing - pairs)]


def model(network: Network, artifact: Any = None) -> Model:
    """The network as what is inspected; its weights say which it is."""
    version = digest(np.concatenate([weight.ravel() for weight in network.weights.values()]))
    return Model("characters", lambda texts: {"state": network(texts)}, version, artifact)


def _say(line: str) -> None:
    sys.stdout.write(line + "\n")


def project(
    records: int, units: int, steps: int, *, metadata: Metadata | None = None, output: Path | None = None
) -> Findings:
    """Queries, a network and its inspection."""
    texts = queries(records)
    network, losses = train(texts, units=units, steps=steps)
    _say(f"trained on {records} queries; the loss of a character fell from {losses[0]:.2f} to {losses[-1]:.2f}")
    if metadata is None:
        return inspect(model(network), texts, hypotheses(texts), output=output)
    metadata.define_type("CharacterNetwork", properties={"loss": float})
    metadata.define_type("TrainCharacters", kind="execution")
    version = metadata.publish(metadata.draft("dataset", "sql-queries", digest=f"sha256:{digest(texts)}"))
    with metadata.execution("TrainCharacters", inputs=[version]) as run:
        made = run.output("CharacterNetwork", properties={"loss": losses[-1]})
    return inspect(
        model(network, made.artifact),
        Records(texts, artifact=version),
        hypotheses(texts),
        metadata=metadata,
        output=output or Path("sql-findings.jsonl"),
    )


def main(arguments: list[str] | None = None) -> int:
    """The program."""
    parser = argparse.ArgumentParser(prog="python -m replica.datasets.inspection.examples.sql", description=__doc__)
    parser.add_argument("--records", type=int, default=5000)
    parser.add_argument("--units", type=int, default=128)
    parser.add_argument("--steps", type=int, default=300, help="batches that the network is trained on")
    parser.add_argument("--store", help="endpoints of a cluster, or memory:")
    parser.add_argument(
        "--output", type=Path, help="where the findings are written; with --store sql-findings.jsonl, unless said"
    )
    parser.add_argument("--page", type=Path, help="where the page is written")
    given = parser.parse_args(arguments)
    if given.store is None:
        findings = project(given.records, given.units, given.steps, output=given.output)
    else:
        with connect(given.store) as store:
            metadata = Metadata(store)
            findings = project(given.records, given.units, given.steps, metadata=metadata, output=given.output)
            _say("\n".join(tree(metadata.lineage(findings.execution, direction="up"))))
    _say(f"{findings.records} of {findings.records_all} records were read")
    for measure in ("correlation", "logistic l2"):
        for each in findings.strongest(10, measure):
            _say(f"{measure:12} {each.unit!s:>4} {each.score:6.3f}  {each.hypothesis}")
    if given.page is not None:
        given.page.write_text(findings.page("What a network has learnt of SQL"), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
