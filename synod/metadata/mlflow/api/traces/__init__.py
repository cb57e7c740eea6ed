"""MLflow's rules for traces: logging, assessments, search and metrics."""
