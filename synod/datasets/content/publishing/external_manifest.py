"""Storing a manifest that is too large for a version's property as a file beside the data."""

from __future__ import annotations

import hashlib

from replica.files.scratch_files import scratch_file
from synod.datasets.content.manifest import Manifest
from synod.filestore.digests import ProgressMeter, digest_file
from synod.filestore.file_store import store_file
from synod.filestore.listing import RESERVED_PREFIX
from synod.filestore.sources import Source, is_web


def store_manifest(manifest: Manifest, directory: Source) -> Manifest:
    """Write a manifest into a directory under its digest, and return the stub that refers to it."""
    with scratch_file() as scratch:
        scratch.write(content := manifest.compressed())
        scratch.flush()
        origin = Source(scratch.name)
        name = f"{RESERVED_PREFIX}manifest-{hashlib.sha256(content).hexdigest()}.json.gz"
        file = digest_file(origin, name, content_defined=False)
        store_file(origin, directory.child(name), file, ProgressMeter(None, 0), owned=not is_web(directory.uri))
    return Manifest(layout=manifest.layout, format=manifest.format, key=manifest.key, external=file)
