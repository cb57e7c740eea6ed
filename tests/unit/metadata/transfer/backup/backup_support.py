"""The helpers that `test_backup` shares with other tests."""

import hashlib

from synod.metadata.uploads.files import record_upload
from tests.support.uploads import begin_upload


def upload(md, run, path, content):
    """Do what the console does for an upload of MLflow's client."""
    md.store.call(lambda store: begin_upload(md._inner(store), path.as_uri()))
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    md.store.call(lambda store: record_upload(md._inner(store), run.id, path.name, path.as_uri(), digest))
