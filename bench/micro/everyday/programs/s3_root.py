"""The listing of an artifact root on S3, with which ``synod md gc`` begins."""

from __future__ import annotations

from synod.metadata.storage.file_storage import StoredDirectory

IMPORTS = ("s3fs",)


def list_files(bucket_url: str) -> list[str]:
    options = {"endpoint_url": bucket_url, "key": "dummy", "secret": "dummy"}
    return list(StoredDirectory("s3://models/root/", "stores/everyday", options).files())
