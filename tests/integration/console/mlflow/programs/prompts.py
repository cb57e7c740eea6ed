"""Uses the prompt registry through MLflow's client."""

import mlflow
from mlflow import genai

client = mlflow.MlflowClient()
client.create_registered_model("ranker")
genai.register_prompt("greeting", "Hello, {{name}}!", commit_message="first", tags={"team": "search"})
genai.register_prompt("greeting", [{"role": "user", "content": "Hi, {{name}}"}], response_format={"type": "object"})
genai.register_prompt("long", "語" * 100_000)
genai.set_prompt_alias("greeting", "production", 1)

with mlflow.start_run() as run:
    assert genai.load_prompt("prompts:/greeting@production").format(name="Ada") == "Hello, Ada!"
    client.link_prompt_version_to_run(run.info.run_id, "prompts:/greeting/1")
assert "greeting" in client.get_run(run.info.run_id).data.tags["mlflow.linkedPrompts"]
assert genai.load_prompt("prompts:/greeting@latest").response_format == {"type": "object"}
assert genai.load_prompt("long", version=1).template == "語" * 100_000
assert genai.load_prompt("absent", version=1, allow_missing=True) is None

assert [prompt.name for prompt in genai.search_prompts()] == ["greeting", "long"]
assert [prompt.name for prompt in genai.search_prompts("name LIKE 'g%'")] == ["greeting"]
assert [model.name for model in client.search_registered_models()] == ["ranker"]
assert not client.search_model_versions()

client.delete_prompt_version("long", "1")
client.delete_prompt("long")
assert client.get_prompt("long") is None
