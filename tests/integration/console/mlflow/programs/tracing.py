"""Traces, feedback, a prompt and an evaluation with MLflow's client, and spans from OpenTelemetry's own exporter."""

import logging
import time

import mlflow
from mlflow.genai.scorers import scorer
from mlflow.tracing.attachments import Attachment
from opentelemetry.exporter.otlp.proto.http import Compression
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

failures = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: failures.append(record.getMessage())
logging.getLogger("mlflow.tracing.export").addHandler(handler)  # the client only logs what it fails to export

experiment = mlflow.set_experiment("tracing").experiment_id
mlflow.genai.register_prompt("greeting", "Hello {{name}}")
mlflow.genai.set_prompt_alias("greeting", "live", 1)
PAYLOAD = {"camelCase": [1, 2.5, None, {"é": True}], "text": "12", "empty": {}}


def search(source=None, **options):
    return mlflow.search_traces(filter_string=source, return_type="list", **options)


@mlflow.trace(span_type="LLM")
def generate(text):
    with mlflow.start_span("draw") as span:
        span.set_inputs(PAYLOAD)
        span.set_outputs({"image": Attachment(content_type="image/png", content_bytes=b"pixels")})
    return text.upper()


@mlflow.trace
def answer(name):
    mlflow.update_current_trace(tags={"teamName": "search"})
    return generate(mlflow.genai.load_prompt("prompts:/greeting@live").format(name=name))


answer("Ann")
mlflow.flush_trace_async_logging()
trace_id = mlflow.get_last_active_trace_id()
trace = mlflow.get_trace(trace_id)
root, middle, leaf = trace.data.spans
assert (root.outputs, middle.parent_id, leaf.parent_id) == ("HELLO ANN", root.span_id, middle.span_id)
assert leaf.inputs == PAYLOAD, leaf.inputs
while not search("prompt = 'greeting/1'"):  # linked by a thread that nothing joins
    assert not failures, failures
    time.sleep(0.05)

first = mlflow.log_feedback(trace_id=trace_id, name="stars", value=3, metadata={"byWhom": "Bo"})
mlflow.override_feedback(trace_id=trace_id, assessment_id=first.assessment_id, value=5)
expected = mlflow.log_expectation(trace_id=trace_id, name="facts", value=["a"])
mlflow.update_assessment(trace_id, expected.assessment_id, mlflow.entities.Expectation("truth", PAYLOAD))
mlflow.set_trace_tag(trace_id, "seen", "yes")
(found,) = search("feedback.stars > 4 AND tag.teamName = 'search' AND tag.seen = 'yes' AND span.type = 'LLM'")
assessments = [(each.name, each.value, each.valid) for each in found.info.assessments]
assert assessments == [("stars", 3, False), ("stars", 5, True), ("truth", PAYLOAD, True)], assessments


@scorer
def exact(outputs, expectations):
    return outputs == expectations["text"]


rows = [{"inputs": {"name": name}, "expectations": {"text": "HELLO BO"}} for name in ("Bo", "Cy")]
result = mlflow.genai.evaluate(data=rows, predict_fn=answer, scorers=[exact])
assert result.metrics == {"exact/mean": 0.5}, result.metrics
assert len(result.result_df) == len(search(run_id=result.run_id)) == 2
assert len(search("feedback.exact = 'true'")) == 1

for compression in (Compression.NoCompression, Compression.Gzip, Compression.Deflate):
    headers = {"x-mlflow-experiment-id": experiment}
    exporter = OTLPSpanExporter(f"{mlflow.get_tracking_uri()}/v1/traces", headers=headers, compression=compression)
    provider = TracerProvider(resource=Resource({"service.name": compression.name}))
    provider.add_span_processor(BatchSpanProcessor(exporter))
    tracer = provider.get_tracer("shop")
    with tracer.start_as_current_span("checkout"):
        for _ in range(2):
            tracer.start_span(
                "chat", attributes={"gen_ai.operation.name": "chat", "gen_ai.usage.input_tokens": 4}
            ).end()
            provider.force_flush()
    provider.shutdown()
    (found,) = search(f"tag.`service.name` = '{compression.name}'")
    assert [span.span_type for span in found.data.spans[1:]] == ["CHAT_MODEL"] * 2
    assert (found.info.state, found.info.token_usage["total_tokens"]) == ("OK", 8)

mlflow.flush_trace_async_logging()
assert mlflow.MlflowClient().delete_traces(experiment, trace_ids=[trace_id]) == 1
assert len(search()) == 5
assert not failures, failures
