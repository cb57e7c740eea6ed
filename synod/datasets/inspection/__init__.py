"""Neural network probing: scores how well units (neurons), alone or in groups, match hypotheses about the input.

    from synod.datasets.inspection import inspect, torch_model, words

    findings = inspect(torch_model(net, ["rnn"]), texts, words("SELECT", "WHERE"))
    findings.strongest(10)

Requires the ``inspection`` extra.
"""

from replica.extras import extra

with extra("inspection"):
    from synod.datasets.inspection.cache import Cache
    from synod.datasets.inspection.errors import (
        InspectionError,
        MissingLibrary,
        UnknownLayer,
        WrongLabels,
        WrongShape,
    )
    from synod.datasets.inspection.findings import Findings, read
    from synod.datasets.inspection.grammars import rules
    from synod.datasets.inspection.huggingface import huggingface_model
    from synod.datasets.inspection.hypotheses import (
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
    from synod.datasets.inspection.inspection import inspect
    from synod.datasets.inspection.linear_probes import LinearProbe
    from synod.datasets.inspection.measures import Correlation, Jaccard, MeanDifference, MutualInformation
    from synod.datasets.inspection.models import Model, onnx_model, sklearn_model, torch_model
    from synod.datasets.inspection.probes import LogisticProbe
    from synod.datasets.inspection.records import Records
    from synod.datasets.inspection.score_matrix import Finding, Sheet
    from synod.datasets.inspection.tokens import Tokenizer
    from synod.datasets.inspection.top_examples import Example
    from synod.datasets.inspection.verification import Verification, verify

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
