"""Traces with MLflow's client and OpenTelemetry's exporter until the file ``stop`` exists, and checks every trace.

The first argument is the number of threads. Both clients resend spans by themselves.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import mlflow
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor


def log_feedback(trace_id):
    """MLflow's client does not resend an assessment that a server may have received."""
    feedback = mlflow.entities.Feedback("good", True)
    while True:
        try:
            return mlflow.log_assessment(trace_id, feedback)
        except mlflow.MlflowException as error:
            if error.get_http_status_code() < 500:
                raise


def log(number):
    exporter = OTLPSpanExporter(
        f"{mlflow.get_tracking_uri()}/v1/traces", headers={"x-mlflow-experiment-id": "0"}, timeout=300
    )
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    start_span = mlflow.start_span if number % 2 else provider.get_tracer("test").start_as_current_span
    trace_ids = []
    while not Path("stop").exists():
        with start_span("root") as root, start_span("child"):
            trace_ids.append(root.trace_id if number % 2 else f"tr-{root.get_span_context().trace_id:032x}")
        log_feedback(trace_ids[-1])
        with Path("progress").open("a") as progress:
            progress.write(".")
    return trace_ids


mlflow.set_experiment(experiment_id="0")
with ThreadPoolExecutor(count := int(sys.argv[1])) as pool:
    logged = [trace_id for trace_ids in pool.map(log, range(count)) for trace_id in trace_ids]
traces = mlflow.search_traces(return_type="list")
assert sorted(trace.info.trace_id for trace in traces) == sorted(logged), (len(traces), len(logged))
for trace in traces:
    stored = [span.name for span in trace.data.spans], len(trace.info.assessments), trace.info.state
    assert stored == (["root", "child"], 1, "OK"), stored
sys.stdout.write(f"{len(traces)} traces, each once\n")
