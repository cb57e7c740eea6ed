"""Example: digits, from raw data to production. ``python -m synod.metadata.examples.digits ENDPOINTS [--dot]``

It uses scikit-learn's 1797 images of 8 × 8 pixels, and follows the steps of a typical project:

1. Publish the images as a dataset, the labels as an annotation and a train/test split, and pin all three in a package.
2. Train several models on the package, as runs of one experiment with learning curves. One run fails.
3. Point ``digits-production`` at the best model, if it beats the current one.
4. Trace the lineage of that model back to the data.

With ``memory:`` as ENDPOINTS the store is in this process. Running it again adds new versions and a new experiment.
"""

from __future__ import annotations

import hashlib
import sys
from contextlib import suppress
from typing import Any

from replica.client import connect
from replica.extras import extra
from synod.metadata import Artifact, Lineage, Metadata, NotFound
from synod.metadata.query.rendering.graphs import dot, tree

with extra("examples"):
    import numpy as np
    from sklearn.datasets import load_digits
    from sklearn.linear_model import SGDClassifier
    from sklearn.model_selection import train_test_split

PRODUCTION = "digits-production"
EPOCHS = 5
RATES = (1e-5, 1e-4, 1e-2)
INVALID_RATE = -1.0
"""A regularization strength that scikit-learn rejects."""

Array = np.ndarray[Any, Any]


def digest(array: Array) -> str:
    """Return the digest of an array's bytes."""
    return "sha256:" + hashlib.sha256(np.ascontiguousarray(array).tobytes()).hexdigest()


def define_types(md: Metadata) -> None:
    """Define the project's types. Repeating this changes nothing."""
    md.define_type(
        "DigitModel",
        properties={"accuracy": float, "alpha": float, "epochs": int},
        index=["accuracy"],
        description="a linear classifier of digits",
    )
    md.define_type("TrainDigits", kind="execution", properties={"alpha": float})


def publish_data(md: Metadata, images: Array, labels: Array) -> Artifact:
    """Publish the dataset, annotation and split, and return the package that pins them."""
    source = "sklearn:digits"
    shape = {"rows": len(images), "columns": images.shape[1]}
    data = md.publish(md.draft("dataset", "digits", uri=source, digest=digest(images), properties=shape))
    annotation = md.publish(md.draft("annotation", "digits-labels", of=[data], uri=source, digest=digest(labels)))
    rule = {"test_share": 0.25, "seed": 7}
    split = md.publish(md.draft("split", "digits-split", of=[data], properties=rule), bump="patch")
    return md.package("digits-train", [data, annotation, split])


def train(md: Metadata, package: Artifact, experiment: str, alpha: float, arrays: list[Array]) -> None:
    """Train one model as a tracked run."""
    train_x, test_x, train_y, test_y = arrays
    settings = {"alpha": alpha}
    with md.execution("TrainDigits", inputs={"data": package}, context=experiment, properties=settings) as run:
        model = SGDClassifier(alpha=alpha, random_state=7)
        accuracy = 0.0
        for epoch in range(EPOCHS):
            model.partial_fit(train_x, train_y, classes=np.arange(10))
            accuracy = float(model.score(test_x, test_y))
            run.log(epoch, {"accuracy": accuracy, "train accuracy": float(model.score(train_x, train_y))})
        run.output(
            "DigitModel",
            role="model",
            uri=f"file:///models/{experiment}/{alpha:g}",
            digest=digest(model.coef_),
            properties={"accuracy": accuracy, "alpha": alpha, "epochs": EPOCHS},
        )


def promote(md: Metadata, experiment: str) -> Artifact:
    """Promote the experiment's best model if it beats the one in production, and return the one in production."""
    best = md.find("DigitModel", f"context = '{experiment}'", order_by="-properties.accuracy", limit=1)[0]
    try:
        current: Artifact | None = md.resolve(PRODUCTION)
    except NotFound:
        current = None
    if current is None or best.properties["accuracy"] > current.properties["accuracy"]:
        md.alias(PRODUCTION, best, if_current=current)
    return md.resolve(PRODUCTION)


def project(md: Metadata) -> Lineage:
    """Run all steps, and return the lineage of the model in production."""
    define_types(md)
    digits = load_digits()
    package = publish_data(md, digits.data, digits.target)
    arrays = train_test_split(digits.data / 16, digits.target, test_size=0.25, random_state=7)
    experiment = f"digits {package.version}"
    for alpha in RATES:
        train(md, package, experiment, alpha, arrays)
    # A failure is recorded too: the execution is FAILED, with the reason, and has no outputs.
    with suppress(ValueError):
        train(md, package, experiment, INVALID_RATE, arrays)
    return md.lineage(promote(md, experiment), direction="up")


def main(arguments: list[str]) -> int:
    """Run the example and return the exit status."""
    if not 1 <= len(arguments) <= 2:
        sys.stderr.write("usage: python -m synod.metadata.examples.digits ENDPOINTS [--dot]\n")
        return 2
    with connect(arguments[0]) as store:
        md = Metadata(store)
        found = project(md)
        if arguments[1:] == ["--dot"]:
            sys.stdout.write(dot(found))
            return 0
        for run in md.find("TrainDigits", order_by="created"):
            sys.stdout.write(f"{run.label} alpha={run.properties['alpha']:g} {getattr(run, 'state', '')}\n")
        sys.stdout.write("\n".join(tree(found)) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
