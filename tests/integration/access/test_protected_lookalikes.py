"""Versions that claim to be something else, and caches that could take them for a protected one."""

import pytest
from msgspec.structs import replace

from synod.datasets.content.manifest import MANIFEST, Manifest
from synod.filestore.files import pack_blocks
from synod.metadata import InvalidValue, WrongState
from synod.metadata.api.run_names import find_files
from synod.metadata.storage.codec import encode_object
from synod.metadata.storage.keys import Keys
from synod.metadata.tracking.artifacts.files import fetch_files
from tests.integration.access.protected_team import GOOD, OTHER
from tests.support.file_site import read_tree

pytestmark = pytest.mark.timeout(900)

ALIAS = "net@production"


def rewrite(team, stored, **changes):
    team.writer.store.put(Keys(team.prefix).object(stored.id), encode_object(replace(stored, **changes)))


@pytest.mark.heavy
def test_a_version_that_its_number_would_not_find_is_not_pinned(protected):
    """MLflow's client resolves an alias to a number, and then that number to files."""
    for changes in ({"name": "net@02", "version": "02"}, {"asset": 0}):
        rewrite(protected, protected.other, **changes)
        with pytest.raises(InvalidValue, match="must name a version"):
            protected.maintainer.md.alias(ALIAS, 2)


def test_the_tag_of_a_prompt_does_not_spare_a_model_its_copy(protected):
    run, tags = "a" * 32, [{"key": "mlflow.prompt.text", "value": "text"}]
    fields = {"name": "net", "source": f"runs:/{run}/model", "run_id": run, "tags": tags}
    protected.writer.call("POST", "model-versions/create", **fields).raise_for_status()
    rewrite(protected, protected.writer.md.resolve("net@3"), uri="")
    with pytest.raises(WrongState, match="only MLflow's client can resolve"):
        protected.maintainer.md.alias(ALIAS, 3)


@pytest.mark.heavy
def test_the_page_of_one_model_does_not_promote_to_another(protected):
    toy = protected.writer.log(OTHER, "toy")
    rewrite(protected, toy, name="net@9", version="9")
    for form in ("model-alias", "stage"):
        fields = {"model": "toy", "alias": "production", "stage": "Production"}
        assert protected.maintainer.form(f"/change/{toy.id}/{form}", **fields).status_code == 409
        page = protected.maintainer.http.get("/models/toy").text
        assert 'name="model" value="toy"' in page.partition(f'/{form}">')[2].partition("</form>")[0]
    protected.expect(GOOD)


@pytest.mark.heavy
def test_no_other_version_is_listed_as_the_latest_of_a_protected_stage(protected):
    protected.maintainer.md.set_stage("net@2", "Production")
    protected.maintainer.md.alias(ALIAS, 2)
    protected.maintainer.md.gc(grace_s=0)
    third = protected.writer.log({"weights": b"third"})
    for changes in ({}, {"name": "net@1", "version": "1"}):
        rewrite(protected, third, id=protected.good.id, **changes)
        latest = protected.reader.get("registered-models/get", name="net")["registered_model"]["latest_versions"]
        assert [each["version"] for each in latest if each["current_stage"] == "Production"] == ["2"]


@pytest.mark.heavy
def test_a_search_follows_the_pins(protected):
    def search():
        found = protected.reader.get("model-versions/search", filter="name = 'net'")["model_versions"]
        return {each["version"]: each for each in found}

    md = protected.maintainer.md
    md.alias("net@live", 2)
    original = search()["2"]["source"]
    md.protect("live")
    assert "stores/protected-" in search()["2"]["source"]
    md.alias("net@live", 1)
    search()
    md.gc(grace_s=0)
    assert search()["2"]["source"] == original
    md.set_stage("net@2", "Production")
    md.alias(ALIAS, 2)
    md.unprotect("live")
    md.gc(grace_s=0)
    rewrite(protected, protected.good, name="net@9", version="9")
    assert [number for number, each in search().items() if each["current_stage"] == "Production"] == ["2"]


@pytest.mark.heavy
def test_a_claimed_digest_does_not_replace_a_download_in_the_cache(protected):
    def manifest_of(version):
        return Manifest.of_property(version.custom[MANIFEST], "")

    md, longer = protected.writer.md, protected.writer.log({"weights": b"longer"})
    found, options = find_files(protected.reader.md, ALIAS, None, None)
    served, (file,) = fetch_files(found, None, options), manifest_of(longer).files
    file = replace(file, digest=manifest_of(found).files[0].digest, packed=pack_blocks(file.blocks, always=True))
    properties = {MANIFEST: Manifest(files=(file,)).as_property()}
    md.publish(md.draft("model", "lookalike", uri=longer.uri, digest=found.digest, properties=properties))
    protected.reader.download("lookalike")
    assert read_tree(served) == GOOD


@pytest.mark.heavy
def test_a_claimed_digest_does_not_replace_labels_in_the_cache(protected):
    def publish(label):
        files = {"a.png": b"image", "metadata.csv": f"file_name,label\na.png,{label}\n".encode()}
        return md.publish(md.draft("dataset", "pets", data=protected.directory(files), copy=True))

    md = protected.writer.md
    good, other = publish("cat"), publish("dog")
    protected.maintainer.md.alias("pets@production", good)
    rewrite(protected, other, digest=good.digest)
    assert [md.open(name).by_file()[0]["label"] for name in ("pets", "pets@production")] == ["dog", "cat"]
