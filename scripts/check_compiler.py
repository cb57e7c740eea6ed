"""Exit with one line of advice if installing the lab for this interpreter needs a C compiler that is missing.

`make` runs this before it installs anything, and to choose among the installed interpreters.
"""

import os
import platform
import shlex
import subprocess
import sys
import sysconfig


def needs_compiler(system: str, machine: str, python: tuple[int, int]) -> bool:
    """Return True where hdrhistogram has no wheel. `.ci/nightly wheels` checks that everything else has one."""
    if (system, machine) == ("linux", "aarch64"):
        return True
    return python >= ((3, 13) if (system, machine) == ("darwin", "x86_64") else (3, 15))


def can_compile() -> bool:
    """Return True if the compiler that pip would call works, and finds the headers of Python and of the C library."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    command = [*compiler, f"-I{sysconfig.get_path('include')}", "-fsyntax-only", "-x", "c", "-"]
    try:
        return subprocess.run(command, input=b"#include <Python.h>\n", capture_output=True, check=False).returncode == 0
    except OSError:
        return False


def main() -> None:
    """Check the interpreter that runs this script."""
    if not needs_compiler(sys.platform, platform.machine(), sys.version_info[:2]) or can_compile():
        return
    version = sysconfig.get_python_version()
    if sys.platform == "darwin":
        remedy = "run: xcode-select --install"
    else:
        remedy = "on Debian and Ubuntu: apt install gcc libc6-dev"
        if not os.path.exists(os.path.join(sysconfig.get_path("include"), "Python.h")):
            remedy += f" python{version}-dev"
    sys.exit(f"hdrhistogram has no wheel for Python {version} on this machine, and needs a C compiler; {remedy}")


if __name__ == "__main__":
    main()
