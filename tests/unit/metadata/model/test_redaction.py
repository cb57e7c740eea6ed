"""Secrets in parameters are masked, and a tokenizer's tokens are not."""

import json
import math
from argparse import Namespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import synod
from synod.metadata.model.redaction import redact
from synod.metadata.tracking.recorder import validate_params

pytestmark = pytest.mark.heavy

SECRET_NAMES = """hf_token HF_TOKEN hfToken token use_auth_token hub_token tokenizer.token wandb.api_key OPENAI_API_KEY
APIKey aws_secret_access_key client-secret db.password PGPASSWORD private_key headers.Authorization api_key_2
slack_bot_token image_tokenizer.hf_token special_tokens.token GITHUBTOKEN HF_TOKEN_WRITE kaggle_key
data.storage_options.key"""
PLAIN_NAMES = """eos_token tokenizer.pad_token padToken max_tokens max_new_tokens tokenizer eos_token_id token_file
decoder_start_token special_tokens cost_per_token sort_key key forward_pass password_file secretary"""


class Client:
    def __repr__(self):
        return "Client(retries=3, api_key='a hunter2')"


@pytest.mark.parametrize("name", SECRET_NAMES.split())
def test_a_secret_is_masked_with_a_warning(name, caplog):
    assert validate_params({name: "hunter2"}) == {name: "REDACTED"}
    (warning,) = caplog.messages
    assert name in warning
    assert "mask_secrets=False" in warning
    assert "hunter2" not in warning


def test_other_parameters_are_kept(caplog):
    params = dict.fromkeys(PLAIN_NAMES.split(), "word")
    params |= {"hf_token": None, "use_auth_token": True, "api_key": "", "think_token": "<think>", "yes_token": 17}
    params |= {
        "url": "http://host:80/a@b?x=1",
        "bounds": [math.nan],
        "clip": math.nan,
        "text": "eos_token='x' token=None sig=0.5",
    }
    assert json.dumps(validate_params(params)) == json.dumps(params)
    assert not caplog.messages


@pytest.mark.parametrize(
    "config",
    [
        {"hub": Namespace(auth={"token": "hunter2"})},
        {"loggers": [{"name": "a", "options": {"api_key": "hunter2"}}]},
        {"secrets": {"hub": "hunter2"}},
        {"api_keys": ["hunter2"]},
        {"hf_token": b"hunter2"},
        {"argv": ["--hf-token", "hunter2"]},
        {"command": "train --hf-token hunter2 --lr 1"},
        {"overrides": ["+db.password=a hunter2"]},
        {"database": "postgresql://me:a@hunter2@host/db"},
        {"data": "https://host/file?a=1&access_token=hunter2"},
        {"sas": "https://account.blob.core.windows.net/file?sv=1&sig=hunter2&se=2"},
        {"presigned": "https://bucket/file?X-Amz-Expires=60&X-Amz-Signature=hunter2"},
        {"connection_string": "BlobEndpoint=https://host;SharedAccessSignature=sig=hunter2"},
        {"json": '{"hub": {"token": "hunter2"}}'},
        {"client": Client()},
        {"header": "Authorization: Bearer " + "hunter2" * 5},
        {"login": "hf_" + "hunter2" * 5},
    ],
    ids=lambda config: next(iter(config)),
)
def test_a_secret_is_found_inside_a_value(config):
    assert "hunter2" not in str(validate_params(config))
    assert "hunter2" in str(validate_params(config, mask_secrets=False))


@settings(derandomize=True, deadline=None)
@given(
    st.lists(st.sampled_from(["token", "a", "=", "'", '"', ": ", "://", ":", "@", " ", "--", "\n", "é"])).map("".join)
)
def test_a_text_changes_only_by_masking(text):
    masked = redact("note", text)
    assert masked == text or "REDACTED" in masked
    assert all(part in text for part in masked.split("REDACTED"))


def test_masking_can_be_switched_off_for_a_run_or_a_call(lab):
    with lab.execution("Train", params={"a_token": "a"}) as masked:
        masked.log_params({"b_token": "b"})
        masked.log_params({"c_token": "c"}, mask_secrets=False)
    lab.log_params(masked, {"d_token": "d"})
    assert list(lab.params(masked).values()) == ["REDACTED", "REDACTED", "c", "REDACTED"]
    with lab.execution("Train", params={"a_token": "a"}, mask_secrets=False) as plain:
        plain.log_params({"b_token": "b"})
    lab.log_params(plain, {"c_token": "c"}, mask_secrets=False)
    assert list(lab.params(plain).values()) == ["a", "b", "c"]


def test_hyperparameters_that_are_named_like_secrets_are_kept(caplog):
    params = {"pooling_token": "cls", "instance_token": "sks", "model.trueToken": "yes", "query_token": "[unused0]"}
    params |= {"n_secrets": 3, "num_passwords": 14344391, "loss.lambda_secret": 0.5, "weight_secret": 1e-5}
    params |= {"lambda_secret": 1000.0}
    params |= {"argv": ["--n-secrets", "3", "--pooling_token=cls"], "text": "lambda_secret=0.5 no_token='no'"}
    assert validate_params(params) == params
    assert not caplog.messages


def test_the_exceptions_cover_no_secret():
    params = {"password": 1234, "secret": 0.5, "db_secret": 1234, "admin_password": 1, "vendor_token": "cls"}
    params |= {"n_secrets": "hunter2", "beta_secret": 83749201, "instance_token": "hunter2" * 4, "casino_token": "a"}
    assert set(validate_params(params).values()) == {"REDACTED"}


def test_the_secrets_in_storage_options_are_masked_in_errors(tmp_path):
    options = {
        "key": "first-hunter2",
        "client_kwargs": {"aws_session_token": "second-hunter2", "region_name": "eu-central-1"},
        "connection_string": "AccountName=a;AccountKey=third-hunter2",
    }
    endpoints = f"file:{tmp_path / 'store'}"
    run = synod.start_run(endpoints=endpoints, storage_options=options)
    run.finish(OSError("eu-central-1 refused first-hunter2, second-hunter2 and third-hunter2"))
    assert run.execution.error == "OSError: eu-central-1 refused REDACTED, REDACTED and REDACTED"
