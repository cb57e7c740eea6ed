"""Builds Synod's container image, from a checkout or from the installed distribution.

``deploy/Dockerfile`` expects a source tree. An installation from a wheel has none, so one is reassembled in a temporary
directory from the installed packages and their metadata.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from hashlib import sha256
from importlib import metadata
from pathlib import Path
from typing import Any, Final

import tomli_w

from deploy.drivers.base import DriverError
from deploy.drivers.engine import docker
from replica import extras

EXTRAS: Final = "console,data,etcd,load,oidc,postgresql,s3,traces"
"""The extras in the image: the default of the Dockerfile's argument of this name."""

PACKAGES: Final = ("synod", "replica", "bench", "deploy")
SOURCES: Final = ("pyproject.toml", "constraints.txt", "README.md", "LICENSE", "protos", *PACKAGES)
"""What the image is built from, as in .dockerignore."""

IGNORED: Final = ("__pycache__", "wheels", "*.backup", "*.tar", "certs", ".env")
"""What is not copied from the sources. Users of Compose keep backups and credentials in deploy/."""

INSTALLED: Final = Path(__file__).parents[2]
"""The directory with the running packages: a checkout, or site-packages."""

SOURCES_LABEL: Final = "synod.sources"
"""The image's label that holds `sources_digest`."""

COLOUR: Final = re.compile(r"\x1b\[[0-9;]*m")
"""Docker colours the standard error of build steps, even in a pipe."""


def find_checkout(start: Path) -> Path | None:
    """Return the checkout that contains ``start``, else the one that this program runs from, else None."""
    return next(filter(_is_checkout, (start, *start.parents, INSTALLED)), None)


def _is_checkout(directory: Path) -> bool:
    try:
        name = tomllib.loads((directory / "pyproject.toml").read_text(encoding="utf-8"))["project"]["name"]
    except (OSError, ValueError, KeyError, TypeError):
        return False
    return name == "synod" and (directory / "deploy" / "Dockerfile").is_file()


def sources_digest(checkout: Path | None, extra_names: str = EXTRAS) -> str:
    """Return a digest of all that decides an image's behaviour: its code, its requirements and the Dockerfile."""
    root = checkout or INSTALLED
    files = [root / "pyproject.toml", root / "constraints.txt"]
    files += [file for name in PACKAGES for file in (root / name).rglob("*") if file.suffix != ".md"]
    digest = sha256(extra_names.encode())
    for file in sorted(files):
        relative = file.relative_to(root)
        if (
            file.is_file()
            and os.access(file, os.R_OK)
            and not shutil.ignore_patterns(*IGNORED)(root, list(relative.parts))
        ):
            digest.update(bytes(relative) + sha256(file.read_bytes()).digest())
    return digest.hexdigest()


def is_current(image: str, checkout: Path | None) -> bool:
    """Return True if the image exists, and `build_image` made it from today's sources. Raises `DriverError`."""
    return bool(docker("images", "--quiet", f"--filter=label={SOURCES_LABEL}={sources_digest(checkout)}", image))


def build_image(
    image: str, base: str, checkout: Path | None, wheels: Path | None = None, *, extra_names: str = EXTRAS
) -> Iterator[str]:
    """Build the image, yielding Docker's output. Raises `DriverError`.

    Without a ``checkout`` the installed distribution is built. With ``wheels``, dependencies come from that directory
    and no package index is used. ``extra_names`` are the extras to install, with commas between them.
    """
    if checkout and not all((checkout / name).is_file() for name in ("pyproject.toml", "deploy/Dockerfile")):
        raise DriverError(f"{checkout} is not a checkout of Synod: it lacks pyproject.toml or deploy/Dockerfile")
    if wheels and not any(wheels.glob("*.whl")):
        raise DriverError(f"{wheels} holds no wheels: collect them with `pip wheel --wheel-dir`")
    if unknown := [name for name in extra_names.split(",") if name and name not in extras.requirements()]:
        raise DriverError(f"the image was not built: Synod has no extra {unknown[0]!r}")
    docker("version", "--format", "{{.Server.Version}}")
    digest = sources_digest(checkout, extra_names)
    if checkout and not wheels:
        yield from _run_build(image, base, checkout, extra_names, digest)
        return
    with tempfile.TemporaryDirectory(prefix="synod-image-") as temporary:
        context = Path(temporary)
        try:
            if checkout:
                _copy(checkout, context, SOURCES)
            else:
                reassemble_source(context)
            if wheels:
                shutil.copytree(wheels, context / "deploy" / "wheels")
        except OSError as error:
            raise DriverError(f"the image was not built: its sources cannot be copied: {error}") from None
        yield from _run_build(image, base, context, extra_names, digest)


def reassemble_source(target: Path) -> None:
    """Write a source tree that builds the installed distribution again."""
    distribution = metadata.distribution("synod")
    _copy(INSTALLED, target, PACKAGES)
    (target / "protos").mkdir()
    for file in distribution.files or ():
        if (name := file.as_posix().partition("share/synod/")[2]) and Path(file.locate()).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file.locate(), target / name)
    (target / "README.md").write_text(distribution.metadata["Description"] or "", encoding="utf-8")
    (target / "LICENSE").write_text(distribution.read_text("licenses/LICENSE") or "", encoding="utf-8")
    (target / "pyproject.toml").write_text(tomli_w.dumps(_pyproject(distribution)), encoding="utf-8")


def _pyproject(distribution: metadata.Distribution) -> dict[str, Any]:
    """Return the contents of a pyproject.toml with the distribution's version, requirements and entry points."""
    requirements = extras.requirements()
    groups: dict[str, dict[str, str]] = {}
    for entry in distribution.entry_points:
        groups.setdefault(entry.group, {})[entry.name] = entry.value
    shared_data = {name: f"share/synod/{name}" for name in ("protos", "constraints.txt")}
    wheel = {"packages": PACKAGES, "shared-data": shared_data}
    return {
        "build-system": {"requires": ["hatchling>=1.27"], "build-backend": "hatchling.build"},
        "project": {
            "name": "synod",
            "version": distribution.version,
            "readme": "README.md",
            "dependencies": requirements.pop(""),
            "optional-dependencies": requirements,
            "scripts": groups.pop("console_scripts"),
            "entry-points": groups,
        },
        "tool": {"hatch": {"build": {"targets": {"wheel": wheel}}}},
    }


def _copy(source: Path, target: Path, names: tuple[str, ...]) -> None:
    for name in names:
        if (source / name).is_dir():
            shutil.copytree(source / name, target / name, ignore=shutil.ignore_patterns(*IGNORED))
        else:
            shutil.copy(source / name, target / name)


def _run_build(image: str, base: str, context: Path, extra_names: str, digest: str) -> Iterator[str]:
    command = ["docker", "build", "--force-rm", "--file", str(context / "deploy" / "Dockerfile"), "--tag", image]
    command += ["--label", f"{SOURCES_LABEL}={digest}"]
    if base:
        command += ["--build-arg", f"BASE={base}"]
    if extra_names != EXTRAS:
        command += ["--build-arg", f"EXTRAS={extra_names}"]
    last = "no output"
    with subprocess.Popen(
        [*command, str(context.resolve())], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace"
    ) as process:
        assert process.stdout is not None
        for coloured in process.stdout:
            line = COLOUR.sub("", coloured).rstrip()
            last = line or last
            yield line
    if process.returncode:
        raise DriverError(f"the image was not built: {last}")
