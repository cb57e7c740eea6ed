"""The classifier of character n-grams, against scikit-learn's."""

import numpy as np
import pytest

from synod.datasets.detection.text_classifier import SMOOTHING, cross_validate, ngram_features


def test_a_row_is_scored_as_by_a_model_of_the_other_rows():
    naive_bayes = pytest.importorskip("sklearn.naive_bayes")
    texts = ["late parcel", "parcel lost", "lost my parcel", "wrong invoice", "invoice late", "my invoice", ""]
    features, classes = ngram_features(texts), np.array([0, 0, 0, 1, 1, 1, 1])
    scores = cross_validate(features, classes, 2)
    for row in range(len(texts)):
        others = np.arange(len(texts)) != row
        model = naive_bayes.MultinomialNB(alpha=SMOOTHING).fit(features[others], classes[others])
        assert scores[row] == pytest.approx((features[row] @ model.feature_log_prob_.T)[0])


def test_an_ngram_never_spans_two_texts():
    assert ngram_features(["a", "b", "a", "b"]).shape == (4, 2)
