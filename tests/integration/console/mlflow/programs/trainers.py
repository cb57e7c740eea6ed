"""Trains tiny models with the MLflow loggers of Hugging Face's Trainer and of Lightning, and checks their runs."""

import lightning
import mlflow
import torch
from lightning.pytorch.loggers import MLFlowLogger
from transformers import BertConfig, BertForSequenceClassification, Trainer, TrainingArguments

client = mlflow.MlflowClient()
torch.manual_seed(0)
torch.set_num_threads(1)

mlflow.set_experiment("transformers")
config = BertConfig(vocab_size=50, hidden_size=16, num_hidden_layers=1, num_attention_heads=2, intermediate_size=16)
rows = [{"input_ids": torch.randint(50, (8,)), "labels": number % 2} for number in range(32)]
arguments = TrainingArguments(
    "out", max_steps=6, logging_steps=1, eval_strategy="steps", eval_steps=3, report_to="mlflow", use_cpu=True
)
trainer = Trainer(BertForSequenceClassification(config), arguments, train_dataset=rows, eval_dataset=rows)
trainer.train()
mlflow.flush_async_logging()
(run,) = mlflow.search_runs(output_format="list")
losses = [entry["loss"] for entry in trainer.state.log_history if "loss" in entry]
assert len(losses) == 6
assert [point.value for point in client.get_metric_history(run.info.run_id, "loss")] == losses
assert run.info.status == "FINISHED"
assert run.data.params["learning_rate"] == "5e-05"
assert len(run.data.params) > 100
(checkpoint,) = mlflow.search_logged_models(output_format="list")
assert (checkpoint.name, checkpoint.source_run_id) == ("checkpoint-6", run.info.run_id)
assert "MLmodel" in {file.path for file in client.list_logged_model_artifacts(checkpoint.model_id)}


class Regression(lightning.LightningModule):
    def __init__(self, rate):
        super().__init__()
        self.save_hyperparameters()
        self.layer = torch.nn.Linear(2, 1)

    def training_step(self, batch):
        loss = self.layer(batch).square().mean()
        self.log("loss", loss)
        return loss

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), self.hparams.rate)


logger = MLFlowLogger("lightning", log_model=True)
data = torch.utils.data.DataLoader(torch.randn(32, 2), batch_size=8)
lightning.Trainer(max_epochs=2, logger=logger, log_every_n_steps=1, accelerator="cpu").fit(Regression(0.1), data)
run = client.get_run(logger.run_id)
assert (run.info.status, run.data.params) == ("FINISHED", {"rate": "0.1"})
assert [point.step for point in client.get_metric_history(logger.run_id, "loss")] == list(range(8))
assert client.list_artifacts(logger.run_id)
