"""A run's timeline as one self-contained HTML page: a sequence diagram that opens at the violation."""

from __future__ import annotations

from importlib.resources import files

import msgspec

from replica.simulation.environment.timeline import Timeline


def render_diagram(timeline: Timeline, title: str) -> str:
    """Return the page. The script in ``diagram.html`` draws the rows that are in view, so long runs stay usable."""
    run = {"title": title, "events": timeline.events, "violation": timeline.violation}
    data = msgspec.json.encode(run).decode().replace("<", "\\u003c")  # no text may end the script element
    return (files(__package__) / "diagram.html").read_text(encoding="utf-8").replace("{{run}}", data)
