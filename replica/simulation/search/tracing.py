"""The readable trace and the diagram of a schedule, in the notation of the rest of a run."""

from __future__ import annotations

from typing import Final

from replica.consensus.codec import Codec
from replica.consensus.interface import Put, Send
from replica.driver.protocol_driver import StepResult
from replica.simulation.environment.timeline import Kind, describe
from replica.simulation.environment.world import World
from replica.simulation.oracles.base import format_commands
from replica.simulation.search.node import Node
from replica.simulation.search.schedule import Action

_DESCRIPTIONS: Final[dict[str, tuple[Kind, str]]] = {
    "wait": ("note", "its clock advances by {0.seconds:.3f} s"),
    "tick": ("note", "its clock advances by {0.seconds:.3f} s, and its timers fire"),
    "propose": ("client", "receives the command {0.number}:1+1: {0.detail}"),
    "read": ("client", "receives request {0.number}: {0.detail}"),
    "restart": ("start", "starts"),
    "snapshot": ("disk", "is asked to take a snapshot"),
    "install": ("disk", "fetches a snapshot from r{0.peer}"),
    "seal": ("fault", "is asked to end its epoch"),
    "enter": ("disk", "enters a later epoch, if it knows of one"),
    "yield": ("fault", "is asked to yield to r{0.peer}"),
    "reset": ("fault", "reconnects to r{0.peer}"),
}


def trace_action(world: World, node: Node, action: Action, codec: Codec, data: bytes) -> None:
    """Record an action before it is executed. ``data`` is the message that it delivers."""
    trace, name = world.trace, f"r{node.replica}"
    unsynced = [group for group, _ in node.store.unsynced]
    if action.kind == "restart" and node.incarnation:
        cause = "loses power" if action.detail == "power" else "crashes"
        trace.log(world.now, name, f"{cause}; unsynced groups lost: {len(unsynced)}", "crash")
    if action.kind == "deliver":
        trace.log(world.now, name, f"<- r{action.peer}  {codec.decode_message(data)!r}", None)
        if trace.timeline is not None:
            trace.timeline.receive(world.now, node.replica, data)
    elif action.kind != "sync":
        kind, text = _DESCRIPTIONS[action.kind]
        trace.log(world.now, name, text.format(action), kind)
    elif unsynced:
        trace.log(world.now, name, f"has synced up to group {unsynced[: action.number or None][-1]}", "disk")


def trace_result(world: World, node: Node, result: StepResult) -> None:
    """Record what a step writes, delivers and answers, before it is checked."""
    trace, name = world.trace, f"r{node.replica}"
    if trace.timeline is not None:
        trace.timeline.observe(world.now, node.replica, node.status)
    if result.writes:
        records = ", ".join(describe(write.record if isinstance(write, Put) else write) for write in result.writes)
        trace.log(world.now, name, f"   writes group {result.group}: {records}", "disk")
    for delivery in result.deliveries:
        place = f"{delivery.object}:{delivery.position}".removeprefix(":")
        trace.log(world.now, name, f"   applies {place}: {format_commands(delivery.commands)}", "apply")
    if result.sealed is not None:
        trace.log(world.now, name, f"   ends its epoch at position {result.sealed.frontier}", "apply")
    for grant in result.reads:
        trace.log(world.now, name, f"   grants request {grant.token} at {grant.frontier}", "client")
    for answer in result.answers:
        trace.log(world.now, name, f"   answers {format_commands([answer.command])}", "client")


def trace_send(world: World, node: Node, send: Send, data: bytes) -> None:
    """Record a message."""
    names = ",".join(f"r{peer}" for peer in send.to)
    world.trace.log(world.now, f"r{node.replica}", f"-> {names}  {send.message!r}", None)
    if world.trace.timeline is not None:
        world.trace.timeline.send(world.now, node.replica, send.to, send.message, data)
