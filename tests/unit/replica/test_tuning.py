"""Backward compatibility of `tune_grpc`, which is a no-op."""

from replica.tuning import tune_grpc


def test_tune_grpc_changes_nothing():
    environment: dict[str, str] = {}
    assert not tune_grpc(environment)
    assert not tune_grpc(environment, child=True)
    assert environment == {}
