"""A scikit-learn network behind its preprocessing gets the scores that NumPy computes."""

import numpy as np
import pandas as pd
import pytest
from sklearn.compose import make_column_transformer
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.neural_network import MLPClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

from synod.datasets.inspection import InspectionError, inspect, sklearn_model, verify

pytestmark = pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")

CHANCE = np.random.default_rng(0)
FRAME = pd.DataFrame({"kind": CHANCE.choice(["red", "blue"], 200), "age": CHANCE.integers(10, 90, 200)})[::-1]
TEXTS = [f"{kind} car {age}" for kind, age in FRAME.to_numpy()]
RED = (FRAME.kind == "red").to_numpy()


def new_network():
    return MLPClassifier((4,), activation="tanh", max_iter=5, random_state=0)


@pytest.mark.parametrize("records", [FRAME, TEXTS], ids=["frame", "texts"])
def test_the_scores_agree_with_numpy(records):
    columns = make_column_transformer((OneHotEncoder(), ["kind"]), (StandardScaler(), ["age"]))
    step, network = columns if records is FRAME else TfidfVectorizer(), new_network()
    pipeline = make_pipeline(step, "passthrough", make_pipeline(network)).fit(records, RED)
    hidden = np.tanh(step.transform(records) @ network.coefs_[0] + network.intercepts_[0])
    for model, data in (
        (sklearn_model(pipeline), records),
        (sklearn_model(network, encode=step.transform), records),
        (sklearn_model(network, encode=lambda block: step.transform(block) * 1), records),
        (sklearn_model(network), step.transform(records)),
    ):
        found = inspect(model, data, {"red": RED}, "correlation", early=False, block_records=64)
        np.testing.assert_allclose(found.sheets[0].score[:, 0], np.corrcoef(hidden.T, RED)[-1, :-1], atol=1e-5)
        assert verify(model, data, [0], draws=2).effect > 0
    assert "red" in inspect(sklearn_model(pipeline), records, {"red": RED}).page()
    with pytest.raises(InspectionError, match="whole Pipeline"):
        inspect(sklearn_model(network), records, {"red": RED})


def test_a_function_that_indexes_an_array_still_gets_one():
    model = sklearn_model(new_network().fit(FRAME[["age"]] / 90, RED), encode=lambda block: block[:, 1:] / 90)
    assert abs(inspect(model, FRAME, {"old": FRAME.age > 50}, "correlation").sheets[0].score).min() > 0.7


@pytest.mark.parametrize(
    ("labels", "message"), [(3, "labels for each record"), (FRAME.kind, "categorical"), (RED[:9], "9 records")]
)
def test_unusable_labels_in_a_mapping_are_explained(labels, message):
    with pytest.raises(InspectionError, match=message):
        inspect(lambda block: block, np.eye(200, 2), {"h": labels})
