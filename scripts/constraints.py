"""Write the tested versions of all dependencies, as pip constraints: the newest that fit together.

One file serves every platform and Python 3.11 to 3.14. It has names, versions and markers only, so it works with any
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
    write_constraints(ROOT / "constraints.txt", "all dependencies", [*toml["project"]["dependencies"], *extras, *build])
    write_constraints(CONSTRAINTS_DIRECTORY / "mlflow.txt", "MLflow's dependencies", PEERS["mlflow"].packages)
    from_pypi = PEERS["pytorch"].packages[3:]
    write_constraints(CONSTRAINTS_DIRECTORY / "pytorch.txt", "the libraries on PyTorch", from_pypi, FROM_CONDA)


if __name__ == "__main__":
    main()
