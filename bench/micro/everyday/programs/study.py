"""An Optuna study in Synod."""

from __future__ import annotations

IMPORTS = ("optuna", "synod.integrations.optuna")


def optimize(size: int, seed: int) -> int:
    """Return the number of trials that a second worker finds."""
    import optuna

    from synod.integrations.optuna import storage

    study = optuna.create_study(storage=storage(), study_name="parabola", sampler=optuna.samplers.RandomSampler(seed))
    study.optimize(lambda trial: trial.suggest_float("x", -10, 10) ** 2, n_trials=size)
    return len(optuna.load_study(storage=storage(), study_name="parabola").trials)
