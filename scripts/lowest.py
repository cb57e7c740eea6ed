"""Print the lowest supported version of each dependency, as pip constraints for `make lowest`."""

import re
import sys
import tomllib
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent / "pyproject.toml"

BOUND = re.compile(r"(?P<name>[A-Za-z0-9_.-]+)(\[[^]]*\])?>=(?P<version>[0-9.]+)")


def lowest(requirements: list[str]) -> list[str]:
    """Turn each ``name>=version`` into ``name==version``. Raises `ValueError` if a lower bound is missing."""
    found = []
    for requirement in requirements:
        bound = BOUND.match(requirement.replace(" ", ""))
        if bound is None:
            raise ValueError(f"{requirement!r} has no lower bound")
        _, semicolon, marker = requirement.partition(";")
        found.append(f"{bound['name']}=={bound['version']}{semicolon}{marker}")
    return found


if __name__ == "__main__":
    project = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]
    # The tests need newer versions of some dependencies than the product does.
    raised = {line.partition("==")[0]: line for line in lowest(project["optional-dependencies"]["test"])}
    lines = [raised.get(line.partition("==")[0], line) for line in lowest(project["dependencies"])]
    sys.stdout.write("\n".join(lines) + "\n")
