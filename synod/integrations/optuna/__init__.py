"""An Optuna storage backend on Synod. Needs the extra `optuna`.

    import optuna
    from synod.integrations.optuna import storage

    study = optuna.create_study(storage=storage("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"), study_name="s",
                                load_if_exists=True)

Any number of workers may share a study, and replicas may fail meanwhile. `python -m
synod.integrations.optuna.example ENDPOINTS` runs a study with several of them.
"""

from replica.extras import extra

with extra("optuna"):
    from synod.integrations.optuna.journal import SynodBackend, storage

__all__ = ["SynodBackend", "storage"]
