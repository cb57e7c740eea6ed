"""Neural network probing: scores how well units (neurons), alone or in groups, match hypotheses about the input.

    from replica.datasets.inspection import inspect, torch_model, words

    findings = inspect(torch_model(net, ["rnn"]), texts, words("SELECT", "WHERE"))
    findings.strongest(10)

Requires the ``inspection`` extra.
"""

from replica.extras import extra

with extra("inspection"):
    from replica.datasets.inspection.cache import Cache
    from replica.datasets.inspection.errors import (
        InspectionError,
        MissingLibrary,
        UnknownLayer,
        WrongLabels,
        WrongShape,
    )
    from replica.datasets.inspection.findings import Findings, read
    from replica.datasets.inspection.grammars import rules
    from replica.datasets.inspection.huggingface import huggingface_model
    from replica.datasets.inspection.hypotheses import (
        Hypotheses,
        annotated,
        categorical,
        frequent_ngrams,
        hypothesis,
        masks,
        ngrams,
        numeric,
        patterns,
        words,
    )
    from replica.datasets.inspection.inspection import inspect
    from replica.datasets.inspection.linear_probes import LinearProbe
    from replica.datasets.inspection.measures import Correlation, Jaccard, MeanDifference, MutualInformation
    from replica.datasets.inspection.models import Model, onnx_model, sklearn_model, torch_model
    from replica.datasets.inspection.probes import LogisticProbe
    from replica.datasets.inspection.records import Records
    from replica.datasets.inspection.score_matrix import Finding, Sheet
    from replica.datasets.inspection.tokens import Tokenizer
    from replica.datasets.inspection.top_examples import Example
    from replica.datasets.inspection.verification import Verification, verify

__all__ = [
    "inspect",
    "verify",
    # models and data
    "Model",
    "torch_model",
    "onnx_model",
    "sklearn_model",
    "huggingface_model",
    "Tokenizer",
    "Records",
    "Cache",
    # hypotheses
    "Hypotheses",
    "hypothesis",
    "words",
    "ngrams",
    "frequent_ngrams",
    "patterns",
    "rules",
    "masks",
    "annotated",
    "categorical",
    "numeric",
    # measures
    "Correlation",
    "MeanDifference",
    "MutualInformation",
    "Jaccard",
    "LogisticProbe",
    "LinearProbe",
    # results
    "Findings",
    "Finding",
    "Sheet",
    "Example",
    "Verification",
    "read",
    # errors
    "InspectionError",
    "WrongShape",
    "WrongLabels",
    "UnknownLayer",
    "MissingLibrary",
]
