"""How a run is made again: the command that repeats it exactly, and where in the code it went wrong.

A command names what was run: the protocol as it can be found, bugs that were planted in it or around it, and the
witness. What has no name on a command line (a protocol that a program made, a profile of faults of one's own) is run
again by the call that the text gives instead; a command that runs something else would mislead.
"""

from __future__ import annotations

import shlex
import traceback
from collections.abc import Iterable, Mapping, Sequence
from importlib import import_module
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
"""So many places in the code are named, the innermost ones."""

_PLANTED: Final = " With planted bugs: "
"""How the summary of a protocol with bugs goes on; see the ``planted`` modules of `replica.consensus`."""

_HERE: Final = Path(__file__).parent
_LIBRARY: Final = Path(traceback.__file__).parent


def with_planted_bugs(name: str, bugs: Sequence[str]) -> ProtocolSpec:
    """The protocol of that name with bugs planted in it. Raises `ConfigurationError` that lists those there are."""
    spec = find_protocol(name)
    if not bugs:
        return spec
    if name not in BUILT_IN or name == "null":
        raise ConfigurationError(f"no bugs are known that could be planted in {name}")
    module = import_module(f"{BUILT_IN[name].partition(':')[0]}.planted")
    # A module that two protocols share is told which is meant.
    arguments = {"base": spec} if "base" in signature(module.planted).parameters else {}
    try:
        planted: ProtocolSpec = module.planted(*bugs, **arguments)
    except ValueError as error:
        raise ConfigurationError(str(error)) from None
    return planted


def controls_without(names: Iterable[str]) -> Controls:
    """A world in which these guarantees do not hold. Raises `ConfigurationError` that lists those there are."""
    known = [field.name.replace("_", "-") for field in msgspec.structs.fields(Controls)]
    for name in names:
        if name not in known:
            raise ConfigurationError(f"the world gives no guarantee {name!r} (it gives: {', '.join(known)})")
    return Controls(**{name.replace("-", "_"): False for name in names})


def protocol_arguments(spec: ProtocolSpec) -> list[str] | None:
    """The arguments that name ``spec``, with its planted bugs; None where no command line can."""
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
    witness: str | None,
    planned: bool,
    named: Sequence[str] | None,
) -> str:
    """The command that makes a run again, or where there can be none the call.

    ``witness``: the one that was chosen; None for the usual one, empty for somebody's own. ``named``: the arguments
    that name the protocol and the witness, if they are known.
    """
    names = list(named) if named is not None else protocol_arguments(spec)
    witness = None if named is not None else witness
    if not isinstance(profile, str):
        profile = next((name for name, each in PROFILES.items() if each == profile), "")
    if names is None or not profile or witness == "":
        given = "plan=PLAN" if planned else f"PROFILE, operations={operations}, options={dict(options)!r}"
        return f"replica.simulation.run({seed}, PROTOCOL, {replicas}, {given}, …) with the same arguments"
    command = ["synod", "simulate", *names, "--replicas", str(replicas)]
    command += [part for name in _disabled_guarantees(controls) for part in ("--without", name)]
    command += ["--witness", witness] if witness else []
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
    """A value as the command reads it: a text that looks like something else is quoted."""
    encoded = msgspec.json.encode(value).decode()
    if not isinstance(value, str):
        return encoded
    try:
        msgspec.json.decode(value)
    except msgspec.DecodeError:
        return value
    return encoded


def format_traceback(error: BaseException) -> str:
    """Where an error came from, a line each, the innermost last: the protocol's code, without what drives it."""
    if isinstance(error, SyntaxError):
        return f"\n  at {error.filename}:{error.lineno}: {(error.text or '').strip()}"
    frames = traceback.extract_tb(error.__traceback__)
    shown = [frame for frame in frames if not _is_framework(frame.filename)] or frames[-1:]
    return "".join(
        f"\n  at {frame.filename}:{frame.lineno} in {frame.name}" + (f": {frame.line}" if frame.line else "")
        for frame in shown[-FRAMES_SHOWN:]
    )


def _is_framework(filename: str) -> bool:
    """Is that the simulator, the node's own machinery, or Python's library?"""
    driving = (_HERE, _HERE.parent / "storage", _HERE.parent / "cli", _HERE.parents[1] / "bench", _LIBRARY)
    itself = filename.startswith("<frozen") or filename == registry.__file__
    return itself or any(folder in Path(filename).parents for folder in driving)
