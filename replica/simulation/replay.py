"""Failure reports: the command line that replays a failed simulation, and the relevant part of its traceback.

The command names the protocol, its planted bugs, the disabled guarantees and the invariant checker. If one of these
cannot be named on a command line (a protocol built by a program, a custom fault profile), the report shows the Python
call instead, because a command that ran something else would mislead.
"""

from __future__ import annotations

import shlex
import traceback
from collections.abc import Iterable, Mapping, Sequence
from importlib import import_module
from importlib.util import find_spec
from inspect import signature
from pathlib import Path
from typing import Any, Final

import msgspec

from replica.consensus import registry
from replica.consensus.interface import ConfigurationError, Options, ProtocolSpec
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.simulation.controls import Controls
from replica.simulation.invariants.registry import reference_to
from replica.simulation.plan import PROFILES, FaultProfile

FRAMES_SHOWN: Final = 6
"""Number of innermost traceback frames in a failure report."""

_PLANTED: Final = " With planted bugs: "
"""Separates a protocol's summary from the names of its planted bugs; see `replica.consensus.planting`."""

_HERE: Final = Path(__file__).parent
_LIBRARY: Final = Path(traceback.__file__).parent


def with_planted_bugs(name: str, bugs: Sequence[str]) -> ProtocolSpec:
    """Return the named protocol with ``bugs`` planted. Raises `ConfigurationError` listing the known bugs."""
    spec = find_protocol(name)
    if not bugs:
        return spec
    module_name = f"{BUILT_IN.get(name, '').partition(':')[0]}.planted"
    if name not in BUILT_IN or find_spec(module_name) is None:
        raise ConfigurationError(f"protocol {name} has no planted bugs")
    module = import_module(module_name)
    # A module shared by two protocols takes the intended one as an argument.
    arguments = {"base": spec} if "base" in signature(module.planted).parameters else {}
    try:
        planted: ProtocolSpec = module.planted(*bugs, **arguments)
    except ValueError as error:
        raise ConfigurationError(str(error)) from None
    return planted


def controls_without(names: Iterable[str]) -> Controls:
    """Return `Controls` with the named guarantees disabled. Raises `ConfigurationError` listing the known ones."""
    known = [field.name.replace("_", "-") for field in msgspec.structs.fields(Controls)]
    for name in names:
        if name not in known:
            raise ConfigurationError(f"unknown guarantee {name!r} (known: {', '.join(known)})")
    return Controls(**{name.replace("-", "_"): False for name in names})


def protocol_arguments(spec: ProtocolSpec) -> list[str] | None:
    """Return the command-line arguments that select ``spec`` and its planted bugs, or None if there are none."""
    summary, _, bugs = spec.summary.partition(_PLANTED)
    if spec.name in BUILT_IN:
        known = find_protocol(spec.name)
        if bugs and known.summary.rstrip(".") == summary.rstrip("."):
            planted = (part for bug in bugs.removesuffix(".").split(", ") for part in ("--bug", bug))
            return ["--protocol", spec.name, *planted]
        if known == spec:
            return ["--protocol", spec.name]
    reference = reference_to(spec)
    return ["--protocol", reference] if reference else None


def replay_command(
    seed: int,
    spec: ProtocolSpec,
    replicas: int,
    profile: str | FaultProfile,
    *,
    options: Options,
    operations: int,
    controls: Controls,
    checker: str | None,
    planned: bool,
    named: Sequence[str] | None,
) -> str:
    """Return the command that replays a run, or the Python call if no command can.

    ``checker`` is the invariant checker's name: None for the default, empty if it has no name. ``named`` holds the
    arguments that select the protocol, the checker and the plan's file, if the caller knows them.
    """
    names = list(named) if named is not None else protocol_arguments(spec)
    checker = None if named is not None else checker
    if not isinstance(profile, str):
        profile = next((name for name, each in PROFILES.items() if each == profile), "")
    if names is None or not profile or checker == "":
        given = "plan=PLAN" if planned else f"PROFILE, operations={operations}, options={dict(options)!r}"
        return f"replica.simulation.run({seed}, PROTOCOL, {replicas}, {given}, …) with the same arguments"
    command = ["synod", "simulate", *names, "--replicas", str(replicas)]
    command += [part for name in _disabled_guarantees(controls) for part in ("--without", name)]
    command += ["--witness", checker] if checker else []
    if planned and "--plan" in names:
        return shlex.join([*command, "--trace"])
    if planned:
        return f"{shlex.join(command)} --plan FILE --trace, with the plan in FILE"
    command += ["--faults", profile, "--operations", str(operations), "--replay", str(seed), "--trace"]
    command += [
        part for name, value in sorted(options.items()) for part in ("--option", f"{name}={_format_option(value)}")
    ]
    return shlex.join(command)


def _disabled_guarantees(controls: Controls) -> list[str]:
    values: Mapping[str, bool] = msgspec.structs.asdict(controls)
    return [name.replace("_", "-") for name, holds in values.items() if not holds]


def _format_option(value: Any) -> str:
    """Format an option value for the command line, quoting a string that would parse as JSON."""
    encoded = msgspec.json.encode(value).decode()
    if not isinstance(value, str):
        return encoded
    try:
        msgspec.json.decode(value)
    except msgspec.DecodeError:
        return value
    return encoded


def format_traceback(error: BaseException) -> str:
    """Format the traceback of ``error``, innermost frame last, omitting frames outside the protocol's code."""
    if isinstance(error, SyntaxError):
        return f"\n  at {error.filename}:{error.lineno}: {(error.text or '').strip()}"
    frames = traceback.extract_tb(error.__traceback__)
    shown = [frame for frame in frames if not _is_framework(frame.filename)] or frames[-1:]
    return "".join(
        f"\n  at {frame.filename}:{frame.lineno} in {frame.name}" + (f": {frame.line}" if frame.line else "")
        for frame in shown[-FRAMES_SHOWN:]
    )


def _is_framework(filename: str) -> bool:
    """Return True if the file belongs to the simulator, the driver, storage, a tool or the standard library."""
    packages = ("replica/simulation", "replica/driver", "replica/storage", "synod/cli", "bench")
    roots = (*(_HERE.parents[1] / name for name in packages), _LIBRARY)
    loader = filename.startswith("<frozen") or filename == registry.__file__
    return loader or any(root in Path(filename).parents for root in roots)
