"""Import guard for optional dependencies: turns a missing module into an error that names the extra to install.

with extra("data"):
    from replica.datasets.content.data import Data
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec

__all__ = ["MissingExtra", "extra"]


class MissingExtra(ModuleNotFoundError):
    """An optional dependency is not installed. The message names the extra that provides it."""


@contextmanager
def extra(name: str, *later: str) -> Iterator[None]:
    """Raise `MissingExtra` if an import in the block fails, or one of the lazily imported modules ``later`` is
    absent.
    """
    try:
        for module in later:
            if find_spec(module) is None:
                raise ModuleNotFoundError(name=module)
        yield
    except ModuleNotFoundError as error:
        missing = error.name or ""
        if isinstance(error, MissingExtra) or missing.partition(".")[0] in {"", "replica"}:
            raise
        text = f"{missing} is not installed: this part needs the extra {name!r}: pip install 'synod[{name}]'"
        raise MissingExtra(text, name=missing) from None
