"""No way into the store keeps the secret of a URL."""

import json

import pytest

from replica.client import connect
from synod.metadata import Metadata
from synod.metadata.mlflow.api.entities import Dataset, DatasetInput, Pair
from synod.metadata.mlflow.api.errors import MlflowError
from synod.metadata.model import redaction
from synod.metadata.model.errors import RunLost
from synod.metadata.model.redaction import redact_urls
from tests.unit.metadata.mlflow.importer.mlflow_sources import FIRST, MORE, bring, census, checked_store, database

URL = "sftp://ada:HIDDEN@127.0.0.1:1/a?sig=HIDDEN"
MASKED = URL.replace("HIDDEN", "REDACTED")
PAIRS = [Pair("source", URL)]

store = pytest.fixture(checked_store)


def leaks(items):
    return [item.key for item in items if b"HIDDEN" in item.key + item.value]


def test_properties_and_tags_are_masked(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path))
    with connect("memory:") as connected:
        md = Metadata(connected)
        md.define_type("Data", properties={"source": str}, description=URL)
        md.define_type("Train", kind="execution", properties={"source": str})
        data = md.put_artifact("Data", properties={"source": URL}, custom={"all": [{"url": URL}]})
        assert (data.properties, data.custom) == ({"source": MASKED}, {"all": [{"url": MASKED}]})
        md.update(data, custom={"other": URL})
        md.tag(data, {"source": URL})
        md.draft("model", "m", properties={"source": URL})
        with md.execution("Train", properties={"source": URL}) as run:
            run.set(custom={"source": URL})
        assert md.tags(data) == {"source": MASKED}
        assert leaks(connected.range("")) == []
    assert "is masked in: source" in caplog.text


async def test_what_mlflows_clients_log_is_masked_and_a_location_is_refused(store):
    experiment = await store.experiments.create("e", tags=PAIRS)
    await store.experiments.set_tag(experiment, Pair("other", URL))
    run = (await store.runs.create(experiment, tags=PAIRS)).info.run_id
    for _ in range(2):  # a retry logs the same value
        await store.logger.log_batch(run, params=PAIRS, tags=[Pair("other", URL)])
    await store.logger.log_inputs(run, [DatasetInput(Dataset("d", "1", "http", URL), PAIRS)], [])
    model = (await store.logged_models.create(experiment, params=PAIRS, tags=PAIRS)).info.model_id
    await store.logged_models.set_tags(model, [Pair("other", URL)])
    await store.registry.models.create("m", PAIRS, URL)
    await store.registry.versions.create("m", "s3://bucket/m", tags=PAIRS, run_link=URL, description=URL)
    assert (await store.registry.versions.update("m", "1", f"see {URL}")).description == f"see {MASKED}"
    for refused in (store.experiments.create("f", URL), store.registry.versions.create("m", URL)):
        with pytest.raises(MlflowError, match="REDACTED has a password"):
            await refused
    assert leaks([item async for item in store.metadata.store.range("")]) == []


async def test_an_import_from_mlflow_is_masked_and_can_be_repeated(store, tmp_path):
    place = database(
        tmp_path / "mlflow.db",
        f"""{MORE}
        UPDATE experiments SET artifact_location = '{URL}';
        UPDATE runs SET artifact_uri = '{URL}';
        UPDATE logged_models SET artifact_location = '{URL}';
        UPDATE model_versions SET source = '{URL}', storage_location = '{URL}', description = '{URL}';
        INSERT INTO params VALUES ('source', '{URL}', '{FIRST}');
        INSERT INTO tags VALUES ('source', '{URL}', '{FIRST}');
        """,
    )
    await bring(store, place)
    first = await census(store.metadata)
    assert not (await bring(store, place)).conflicts
    assert await census(store.metadata) == first
    assert (await store.metadata.params(FIRST))["source"] == MASKED
    assert leaks([item async for item in store.metadata.store.range("")]) == []


def test_the_cursor_of_a_listing_is_no_secret():
    url = "https://host/a?page_token=abcdefghijklmnopqrstuvwxyz&pageToken=abc&continuation-token=abc&token="
    assert redact_urls(f"{url}abc") == f"{url}REDACTED"
    assert redaction.redact("page_token", "abc") == "REDACTED"  # outside a URL, it may give access to a web page


def test_a_url_in_json_ends_at_its_quotation_mark():
    text = json.dumps({"a": ["http://host", "x@y"], "b": "http://host:80", "c": "x@y"}, separators=(",", ":"))
    assert redact_urls(text) == text


def test_names_in_a_value_a_property_named_mlflow_and_a_reason_are_masked():
    with connect("memory:") as connected:
        md = Metadata(connected)
        md.define_type("Data")
        md.define_type("Train", kind="execution")
        for given in ({"sizes": {URL: 1}}, {"mlflow": URL}, {"mlflow": {"tracking_uri": URL}}):
            assert md.put_artifact("Data", custom=given).custom == json.loads(json.dumps(given).replace(URL, MASKED))
        with pytest.raises(RunLost), md.execution("Train") as run:
            md.cancel(run.id, f"{URL} is gone")
        assert md.get(run.id).error == f"{MASKED} is gone"
        assert leaks(connected.range("")) == []


@pytest.mark.parametrize(
    "text",
    [
        "docker://python:3.11@sha256:" + "0" * 64,
        "http://host:8080?owner=ada@example.org",
        "['http://host:80','ada@example.org']",
        "<a href='http://host:80'>ada@example.org</a>",
        "abfs://container@account.dfs.core.windows.net/a;token=the",
        "ssh://git@host:22/a",
        "https://host/a?key=train.csv#egg=tokens",
    ],
)
def test_what_only_resembles_a_secret_is_kept(text):
    assert redact_urls(text) == text


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://ada:HIDDEN@host/a",
        "jdbc:sqlserver://host:1433;user=ada;password=HIDDEN;encrypt=true",
        r"https://host/a?sv=1\u0026sig=HIDDEN\u0026token=HIDDEN\u0026sp=r",  # as Go writes JSON
        "https://host/a?sv=1&amp;sig=HIDDEN&amp;sp=r",
        "https://host/a#access_token=HIDDEN&expires_in=60",
        json.dumps(json.dumps({"url": "https://host/a?token=HIDDEN"})),
    ],
)
def test_only_the_secret_is_replaced(text):
    assert redact_urls(text) == text.replace("HIDDEN", "REDACTED")


def test_a_key_of_googles_form_is_masked_under_any_name():
    assert redact_urls(f"https://host/a?key=AIzaSy{'x' * 33}&alt=media") == "https://host/a?key=REDACTED&alt=media"


def test_a_password_may_begin_like_a_port():
    assert redact_urls("postgresql://ada:123?a#b'c@host/a") == "postgresql://ada:REDACTED@host/a"


def test_a_list_of_urls_without_spaces_is_read_once():
    """A search that failed at its end would start again at each of them, which took ten seconds."""
    text = "s3://bucket/a," * 1000
    assert [found.span() for found in redaction._URL_QUERY.finditer(text)] == [(2, len(text))]
