"""The routes of traces: MLflow's REST calls, and OpenTelemetry's protocol."""
