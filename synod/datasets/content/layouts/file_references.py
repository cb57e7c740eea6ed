"""The fields of a metadata row that name files: ``file_name``, ``file_names``, and names that end in them."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable
from typing import Any, Final

_FIELD: Final = re.compile(r"(?:(.+)_)?file_name(s?)")


def resolve_references(value: Any, directory: str, load: Callable[[str], Any]) -> Any:
    """Return a row in which each file name, at any depth, is replaced by the result of ``load`` for its path.

    ``mask_file_name`` becomes ``mask``, and ``file_names`` becomes ``files``, unless the row has such a field.
    """
    if isinstance(value, list):
        return [resolve_references(each, directory, load) for each in value]
    if not isinstance(value, dict):
        return value

    def load_all(names: Any) -> Any:
        if isinstance(names, list):
            return [load_all(name) for name in names]
        if names is None or names == "":
            return None
        return load(posixpath.normpath(posixpath.join(directory, str(names).replace("\\", "/"))))

    resolved: dict[str, Any] = {}
    for field, content in value.items():
        if match := _FIELD.fullmatch(field):
            short = match[1] or ("files" if match[2] else field)
            resolved[field if short in value or short in resolved else short] = load_all(content)
        else:
            resolved[field] = resolve_references(content, directory, load)
    return resolved
