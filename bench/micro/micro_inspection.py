"""Benchmark of neural network inspection against a scikit-learn baseline: CPU seconds and score agreement.

``python -m bench.micro.micro_inspection [--ways inspect,plain,…] [--records 30000] [--units 512] [--hypotheses 100]``

A character-level network learns SQL from a grammar (`synod.datasets.inspection.examples`), and a hundred hypotheses
are tested against all its units. The baseline, ``plain``, extracts all activations and then fits one logistic
regression per hypothesis, with the same penalty, tolerance and records. The other methods are `inspect` with its
defaults, without early stopping, and with each optimization alone.

Methods that would take hours run on ``--sample`` evenly spaced hypotheses and are extrapolated; the table marks them.
Correlation is compared with one matrix product over all activations. CPU time covers all threads; compare within one
run. ``--network FILE`` caches the trained network and ``--scores FILE`` the scores, so that methods can be run
separately.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import numpy as np

from synod.datasets.inspection import Correlation, Findings, Hypotheses, LogisticProbe, Records, inspect
from synod.datasets.inspection.examples.grammar import queries
from synod.datasets.inspection.examples.network import Network, train
from synod.datasets.inspection.inspection import BLOCK_RECORDS
from synod.datasets.inspection.probes import training_records
from synod.datasets.inspection.records import Array, Block
from synod.metadata.examples.sql import hypotheses, model

PROBE: Final = LogisticProbe()

WAYS: Final[dict[str, dict[str, Any]]] = {
    "inspect": {"merged": True, "early": True, "streaming": True},
    "all but early": {"merged": True, "early": False, "streaming": True},
    "merged alone": {"merged": True, "early": False, "streaming": False},
    "early alone": {"merged": False, "early": True, "streaming": False},
    "streaming alone": {"merged": False, "early": False, "streaming": True},
}
"""Options of `inspect` by method. The other methods are ``plain``, ``correlation`` and ``one product``."""

SAMPLED: Final = {"streaming alone"}
"""Methods that are too slow for all hypotheses."""


def load_or_train(path: Path | None, texts: list[str], units: int) -> Network:
    """Load the network from ``path``, or train and save it."""
    if path is not None and path.exists():
        with np.load(path) as held:
            weights = {name: held[name] for name in held.files if name != "alphabet"}
            return Network(str(held["alphabet"]), weights)
    network, losses = train(texts, units=units)
    sys.stderr.write(f"the loss of a character fell from {losses[0]:.2f} to {np.mean(losses[-10:]):.2f}\n")
    if path is not None:
        np.savez(path, alphabet=np.array(network.alphabet), **network.weights)  # type: ignore[arg-type]
    return network


def select_hypotheses(given: list[Hypotheses], names: list[str]) -> Hypotheses:
    """Return the named hypotheses as one function."""

    def function(block: Block) -> list[Array]:
        assert block.lengths is not None
        columns = [
            each.labels(block)[0][:, [each.names.index(name) for name in names if name in each.names]]
            for each in given
            if not set(names).isdisjoint(each.names)
        ]
        return np.split(np.concatenate(columns, axis=1), np.cumsum(block.lengths)[:-1])

    ordered = tuple(name for each in given for name in names if name in each.names)
    return Hypotheses(ordered, function, single=False)


class Baseline:
    """Extracts all activations and labels up front."""

    def __init__(self, network: Network, texts: list[str], given: list[Hypotheses]) -> None:
        began = time.process_time()
        labels, learn = [], []
        self.activations: Array = np.empty((sum(map(len, texts)), len(network.weights["bias"])), np.float32)
        end = 0
        for block in Records(texts).blocks(BLOCK_RECORDS, 0):
            assert block.lengths is not None
            begin, end = end, end + int(block.lengths.sum())
            np.concatenate(network(block.records), out=self.activations[begin:end])
            labels.append(np.concatenate([each.labels(block)[0] for each in given], axis=1))
            # The same training split as `inspect`.
            known = np.arange(len(block)) < training_records(len(block))
            learn.append(np.repeat(known, block.lengths))
        self.labels: Array = np.concatenate(labels)
        self.learn = np.concatenate(learn)
        self.cpu_s = time.process_time() - began

    def probe(self, columns: list[int]) -> tuple[list[float], list[float]]:
        """Return the accuracy and the CPU seconds for each hypothesis."""
        from sklearn.linear_model import LogisticRegression

        seen, new = self.activations[self.learn], self.activations[~self.learn]
        self.activations = np.empty((0, 0))
        scores, seconds = [], []
        for column in columns:
            began = time.process_time()
            regression = LogisticRegression(C=PROBE.C, tol=PROBE.tolerance, max_iter=10_000)
            regression.fit(seen, self.labels[self.learn, column])
            scores.append(float(regression.score(new, self.labels[~self.learn, column])))
            seconds.append(time.process_time() - began)
            sys.stderr.write(f"plain {column}: {scores[-1]:.4f}, {regression.n_iter_[0]} steps, {seconds[-1]:.1f} s\n")
        return scores, seconds

    def correlate(self) -> tuple[Array, float]:
        """Correlate all units and hypotheses with one matrix product."""
        began = time.process_time()
        units = self.activations - self.activations.mean(axis=0)
        labels = self.labels.astype(np.float32)
        labels -= labels.mean(axis=0)
        shared = units.T @ labels
        spread = np.sqrt(np.einsum("ij,ij->j", units, units)[:, None] * np.einsum("ij,ij->j", labels, labels))
        return shared / spread, time.process_time() - began


def timed(run: Callable[[], Findings]) -> tuple[Findings, float]:
    """Return the findings and the CPU seconds."""
    began = time.process_time()
    result = run()
    return result, time.process_time() - began


def scores_of(findings: Findings, measure: str) -> dict[str, Any]:
    """Scores and intervals by hypothesis."""
    sheet = findings.sheet(measure)
    return {
        name: [sheet.score[:, column].tolist(), sheet.low[:, column].tolist(), sheet.high[:, column].tolist()]
        for column, name in enumerate(findings.hypotheses)
    }


def run(way: str, network: Network, texts: list[str], given: list[Hypotheses], sample: int) -> dict[str, Any]:
    """Run one method, and return its row."""
    names = [name for each in given for name in each.names]
    columns = np.linspace(0, len(names) - 1, sample).astype(int).tolist()
    chosen = [names[column] for column in columns]
    if way == "plain":
        plain = Baseline(network, texts, given)
        scores, seconds = plain.probe(columns)
        total = plain.cpu_s + float(np.mean(seconds)) * len(names)
        result = {name: [[score]] * 3 for name, score in zip(chosen, scores, strict=True)}
        return {"way": way, "cpu_s": total, "sample": sample, "extraction_s": plain.cpu_s, "scores": result}
    if way == "one product":
        plain = Baseline(network, texts, given)
        correlation, seconds_ = plain.correlate()
        result = {name: [correlation[:, column].tolist()] * 3 for column, name in enumerate(names)}
        return {"way": way, "cpu_s": plain.cpu_s + seconds_, "extraction_s": plain.cpu_s, "scores": result}
    options = model(network)
    if way == "correlation":
        findings, seconds_ = timed(lambda: inspect(options, texts, given, Correlation()))
        return _line(way, findings, seconds_, "correlation")
    if way not in SAMPLED:
        findings, seconds_ = timed(lambda: inspect(options, texts, given, PROBE, **WAYS[way]))
        return _line(way, findings, seconds_, PROBE.name)
    # Separate the shared cost from the per-hypothesis cost by timing one hypothesis and the sample.
    _, one = timed(lambda: inspect(options, texts, select_hypotheses(given, chosen[:1]), PROBE, **WAYS[way]))
    findings, several = timed(lambda: inspect(options, texts, select_hypotheses(given, chosen), PROBE, **WAYS[way]))
    total = one + (several - one) / (sample - 1) * (len(names) - 1)
    return _line(way, findings, total, PROBE.name) | {"sample": sample}


def _line(way: str, findings: Findings, seconds: float, measure: str) -> dict[str, Any]:
    return {"way": way, "cpu_s": seconds, "records": findings.records, "scores": scores_of(findings, measure)}


def compare_scores(line: dict[str, Any], truth: dict[str, Any]) -> str:
    """Describe the distance from the baseline's scores, and how many of those are within the intervals."""
    names = [name for name in truth["scores"] if name in line["scores"]]
    if not names or line is truth:
        return ""
    wanted = np.array([truth["scores"][name][0] for name in names], float)
    score, low, high = (np.array([line["scores"][name][index] for name in names], float) for index in range(3))
    within = (low - 1e-4 <= wanted) & (wanted <= high + 1e-4)
    return f"{np.abs(score - wanted).max():.4f} apart at most, {within.mean():.2%} of {within.size} within"


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.micro.micro_inspection", description=__doc__)
    parser.add_argument("--ways", default="inspect,all but early,plain,correlation,one product")
    parser.add_argument("--records", type=int, default=30_000)
    parser.add_argument("--units", type=int, default=512)
    parser.add_argument("--hypotheses", type=int, default=100)
    parser.add_argument("--sample", type=int, default=4)
    parser.add_argument("--network", type=Path)
    parser.add_argument("--scores", type=Path)
    options = parser.parse_args(arguments)
    known = {*WAYS, "plain", "correlation", "one product"}
    ways = [way.strip() for way in options.ways.split(",") if way.strip()]
    if unknown := set(ways) - known:
        parser.error(f"unknown methods {sorted(unknown)}; available: {sorted(known)}")
    texts = queries(options.records)
    network = load_or_train(options.network, texts, options.units)
    given = hypotheses(texts, options.hypotheses)
    lines = {}
    if options.scores is not None and options.scores.exists():
        lines = {line["way"]: line for line in map(json.loads, options.scores.read_text().splitlines())}
    for way in ways:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            lines[way] = run(way, network, texts, given, options.sample)
        if options.scores is not None:
            options.scores.write_text("".join(json.dumps(line) + "\n" for line in lines.values()))
    for way, line in lines.items():
        truth = lines.get("one product" if way in {"correlation", "one product"} else "plain")
        against = (
            ""
            if truth is None
            else f"{truth['cpu_s'] / line['cpu_s']:8.1f} times faster  {compare_scores(line, truth)}"
        )
        part = f" (from {line['sample']} hypotheses)" if "sample" in line else ""
        read = f"{line['records']:6} records" if "records" in line else " " * 14
        sys.stdout.write(f"{way:16} {line['cpu_s']:9.1f} CPU s  {read}  {against}{part}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
