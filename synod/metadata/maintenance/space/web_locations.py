"""The directories that runs, logged models and versions name only by a URL. No I/O.

The URL may be that of this store's artifact proxy or of another server. So it keeps files, and never releases any.
"""

from __future__ import annotations

import re
from typing import Final

from synod.metadata.model import ARTIFACT_URI, AnyObject, Artifact, Execution, detail_of
from synod.metadata.objects.properties import DETAILS_LOCATIONS
from synod.metadata.storage.file_paths import Reference, parse_reference

_OWNER: Final = re.compile(r"(?<=/)(?:m-)?[0-9a-f]{32}(?![^/?#])")


def find_run_directories(run: Execution) -> list[str]:
    """Return the names of the file groups at a run's URL. Earlier releases recorded no artifacts for its uploads."""
    uri = str(run.custom.get(ARTIFACT_URI, ""))
    return _OWNER.findall(uri) if uri.lower().startswith(("http://", "https://")) else []


def find_url_references(artifact: AnyObject) -> list[Reference]:
    """Return the file groups that a logged model or a version without a URI of its own may need."""
    if not isinstance(artifact, Artifact) or artifact.uri:
        return []
    names = (name for field in DETAILS_LOCATIONS for name in _OWNER.findall(detail_of(artifact.custom, field)))
    return [each for name in names if (each := parse_reference(f"/{name}/artifacts", literal=True))]
