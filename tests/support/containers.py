"""Docker and network namespace helpers: skip reasons and the test image."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from deploy.containers.image import EXTRAS, build_image

__all__ = [
    "BASE",
    "IMAGE",
    "PROJECT",
    "build",
    "engine",
    "docker_skip_reason",
    "image_skip_reason",
    "namespaces_skip_reason",
]

PROJECT = Path(__file__).parents[2]
PYTHON = "3.14"
BASE = f"python:{PYTHON}-slim-bookworm"
IMAGE = "synod:test"


def engine(*arguments: str) -> str:
    """Run ``docker`` and return its output."""
    return subprocess.run(["docker", *arguments], capture_output=True, text=True, check=True).stdout.strip()


def docker_skip_reason() -> str:
    """Return why Docker is unavailable, or an empty string."""
    if shutil.which("docker") is None:
        return "no Docker: the program docker is not installed"
    found = subprocess.run(["docker", "version"], capture_output=True, text=True, check=False)
    return f"no Docker: {found.stderr.strip().splitlines()[-1]}" if found.returncode else ""


def image_skip_reason() -> str:
    """Return why the image cannot be built, or an empty string."""
    if reason := docker_skip_reason():
        return reason
    if not engine("images", "--quiet", BASE):
        return f"no base image {BASE} on this machine (tests/support/base_image.sh pulls it, or makes a stand-in)"
    return ""


def namespaces_skip_reason() -> str:
    """Return why network namespaces cannot be created, or an empty string."""
    if not sys.platform.startswith("linux") or os.geteuid() != 0:
        return "no network namespaces: they need Linux and root"
    return "" if shutil.which("ip") else "no network namespaces: iproute2 is not installed"


def build(scratch: Path) -> str:
    """Build the image of this checkout from local wheels, as for an offline build.

    ``SYNOD_TEST_IMAGE`` names an image to use instead.
    """
    if given := os.environ.get("SYNOD_TEST_IMAGE"):
        return given
    *_, last = build_image(IMAGE, BASE, PROJECT, collect_wheels(scratch))
    assert "Success" in last or IMAGE in last
    return IMAGE


def collect_wheels(wheels: Path, extra_names: str = EXTRAS) -> Path:
    """Fill a directory with wheels of everything that the image installs, except Synod."""
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    extras = [requirement for name in extra_names.split(",") for requirement in project["optional-dependencies"][name]]
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", f"--dest={wheels}"]
    # The image has no compiler, so a dependency without a wheel must fail here too.
    download += [f"--python-version={PYTHON}", "--only-binary=:all:"]
    subprocess.run([*download, *project["dependencies"], *extras, "hatchling"], check=True)
    return wheels
