// On a first visit MLflow's web UI opens the panel of its assistant, which Synod does not serve.
localStorage.setItem("mlflow.assistant.fab.autoOpenedOnFirstLoad_v1", "true");
