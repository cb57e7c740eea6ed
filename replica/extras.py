"""Optional dependencies: import guards whose errors give the command that installs what is missing.

    with extra("data"):
        import pyarrow

The name ``synod`` on the package index belongs to another project, so no command asks the index for it: a checkout is
named by its path, and any other installation gets the extra's requirements themselves.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final

_ROOT: Final = Path(__file__).parents[1]

_MODULES: Final = {
    "graphql-core": "graphql",
    "hdrhistogram": "hdrh",
    "mlflow-skinny": "mlflow",
    "nvidia-ml-py": "pynvml",
    "pyyaml": "yaml",
    "scikit-learn": "sklearn",
}
"""Distributions whose module has another name."""

_MARKER: Final = re.compile(r" ?(?:;| and) extra == ['\"]([\w.-]+)['\"]$")


class MissingExtra(ModuleNotFoundError):
    """An optional dependency is not installed. The message gives the command that installs it."""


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
        if isinstance(error, MissingExtra) or missing.partition(".")[0] in {"", "replica", "synod"}:
            raise
        raise missing_extra(missing, name) from None


def require(*extras: str) -> None:
    """Raise one `MissingExtra` for all of ``extras`` that are incomplete. Imports nothing; call it before any work."""
    known = requirements()
    missing = {
        name: module for name in extras for module in map(_module_of, known.get(name, ())) if not find_spec(module)
    }
    if missing:
        raise missing_extra(next(iter(missing.values())), *missing)


def missing_extra(module: str, *extras: str) -> MissingExtra:
    """Return the error for a missing ``module`` that ``extras`` provide."""
    names = f"the extra{'s' * (len(extras) > 1)} {' and '.join(map(repr, extras))}"
    return MissingExtra(f"{module} is not installed: this part needs {names}: {install_command(*extras)}", name=module)


def extra_of(module: str) -> str:
    """Return the first extra that provides a top-level module; empty if none does."""
    return next((name for name, each in requirements().items() if name and module in map(_module_of, each)), "")


def requirements() -> dict[str, list[str]]:
    """Return the installed distribution's requirements by extra, the core's under the empty name."""
    from importlib import metadata  # slow to import

    found: dict[str, list[str]] = {}
    try:
        listed = metadata.requires("synod") or []
    except metadata.PackageNotFoundError:
        return found
    for requirement in listed:
        marker = _MARKER.search(requirement)
        found.setdefault(marker[1] if marker else "", []).append(_MARKER.sub("", requirement))
    return found


def install_command(*extras: str) -> str:
    """Return the shell command that adds ``extras`` to this installation."""
    known = requirements()
    packages = list(dict.fromkeys(each for name in extras for each in known.get(name, ())))
    if (_ROOT / "pyproject.toml").is_file() and not _in_pipx():
        packages = ["-e", f"{_ROOT}[{','.join(extras)}]"]
    return install_packages_command(packages)


def install_packages_command(packages: Sequence[str]) -> str:
    """Return the shell command that installs ``packages`` into this environment, with the tool that manages it."""
    if _in_pipx():
        program = ["pipx", "inject", Path(sys.prefix).name]
    elif find_spec("pip"):
        program = [sys.executable, "-m", "pip", "install"]
    elif _made_by_uv():
        program = ["uv", "pip", "install", "--python", sys.executable]
    else:
        program = ["pip", "--python", sys.executable, "install"]
    return shlex.join([*program, *packages])


def _in_pipx() -> bool:
    return Path(sys.prefix, "pipx_metadata.json").is_file()


def _made_by_uv() -> bool:
    try:
        return "\nuv = " in Path(sys.prefix, "pyvenv.cfg").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return False


def _module_of(requirement: str) -> str:
    name = re.split(r"[^\w.-]", requirement, maxsplit=1)[0].lower()
    return _MODULES.get(name, name.replace("-", "_"))
