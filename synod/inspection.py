"""Inspection of neural networks."""

from synod.datasets.inspection import (
    LinearProbe,
    LogisticProbe,
    Records,
    categorical,
    huggingface_model,
    inspect,
    masks,
    numeric,
    onnx_model,
    patterns,
    sklearn_model,
    torch_model,
    verify,
    words,
)

__all__ = [
    "LinearProbe",
    "LogisticProbe",
    "Records",
    "categorical",
    "huggingface_model",
    "inspect",
    "masks",
    "numeric",
    "onnx_model",
    "patterns",
    "sklearn_model",
    "torch_model",
    "verify",
    "words",
]
