"""Write the tested versions of all dependencies, as pip constraints: the newest that fit together.

One file serves every platform and Python 3.11 to 3.15. It has names, versions and markers only, so it works with any
package index. The peers that come from PyPI have environments of their own, and so a file each.
"""

import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from pathlib import Path

from install_peers import CONSTRAINTS_DIRECTORY, PEERS

ROOT = Path(__file__).resolve().parents[1]
HEADER = "# The tested versions of {}. `make constraints` writes this file.\n"

FROM_CONDA = ("torch", "torchvision", "numpy", "pillow")
"""What the peer ``pytorch`` gets from conda-forge. A constraint would make pip replace it."""

LAST_WITH_MACOS_WHEELS = {
    "cryptography": ("48.0.1", ["platform_machine == 'x86_64'"]),
    "gevent": ("25.5.1", ["python_version < '3.12'"]),
    "google-re2": ("1.1.20251105", ["python_version < '3.15'"]),
    "hdrhistogram": ("0.10.3", ["platform_machine == 'x86_64'", "python_version < '3.13'"]),
}
"""By package, the last version with a wheel for macOS 13, and the conditions under which a Mac needs that version.

`.ci/nightly wheels` fails when another package belongs here.
"""


def split_for_macos(pin: str) -> str:
    """Return a line of constraints, or two with complementary markers if some Macs need an earlier version."""
    name = pin.partition("==")[0]
    if name not in LAST_WITH_MACOS_WHEELS or ";" in pin:
        return pin
    version, conditions = LAST_WITH_MACOS_WHEELS[name]
    on_macs = " and ".join(["sys_platform == 'darwin'", *conditions])
    elsewhere = on_macs.replace(" and ", " or ").replace(" == ", " != ").replace(" < ", " >= ")
    return f"{name}=={version} ; {on_macs}\n{pin} ; {elsewhere}"


def write_constraints(path: Path, subject: str, requirements: Sequence[str], excluded: Sequence[str] = ()) -> None:
    """Resolve ``requirements`` with uv, without the ``excluded`` packages and what only they need."""
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as excludes:
        print(*excluded, sep="\n", file=excludes, flush=True)
        command = [sys.executable, "-m", "uv", "pip", "compile", "-", "--quiet", "--universal", "--python-version=3.11"]
        command += ["--no-annotate", "--no-header", *([f"--excludes={excludes.name}"] if excluded else [])]
        pins = subprocess.run(command, input="\n".join(requirements), stdout=subprocess.PIPE, text=True, check=True)
    path.write_text(HEADER.format(subject) + pins.stdout, encoding="utf-8")


def main() -> None:
    """Rewrite the constraints of Synod and of its peers."""
    toml = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    extras = [each for extra in toml["project"]["optional-dependencies"].values() for each in extra]
    build = [*toml["build-system"]["requires"], "editables"]  # hatchling adds that one for an editable install
    own = ROOT / "constraints.txt"
    write_constraints(own, "all dependencies", [*toml["project"]["dependencies"], *extras, *build])
    pins = own.read_text(encoding="utf-8").splitlines()
    own.write_text("".join(f"{split_for_macos(pin)}\n" for pin in pins), encoding="utf-8")
    write_constraints(CONSTRAINTS_DIRECTORY / "mlflow.txt", "MLflow's dependencies", PEERS["mlflow"].packages)
    from_pypi = PEERS["pytorch"].packages[3:]
    write_constraints(CONSTRAINTS_DIRECTORY / "pytorch.txt", "the libraries on PyTorch", from_pypi, FROM_CONDA)


if __name__ == "__main__":
    main()
