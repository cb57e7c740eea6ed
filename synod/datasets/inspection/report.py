"""Self-contained HTML report of an inspection: the strongest findings, top examples and heat maps.

All user-provided names are escaped, and the report contains no scripts.
"""

from __future__ import annotations

import base64
import struct
import zlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import numpy as np

from replica.text.output import html_text
from synod.datasets.inspection.images import THUMBNAIL_PIXELS
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.score_matrix import Finding, Sheet
from synod.datasets.inspection.top_examples import Example

LINES: Final = 20
"""Findings per table of the strongest."""

ROWS_MAX: Final = 200
"""Maximum number of hypotheses in a heat map."""

NAME_CHARACTERS_MAX: Final = 60
"""Longer row labels are truncated; the tooltip has the full name."""

LEFT, ROW, WIDTH = 330, 14, 1024
"""Heat map dimensions in pixels: label column width, row height and plot width."""

AXIS: Final = 44
"""Pixels below a heat map for the unit axis and the colour scale."""

TICKS: Final = 16
"""Labelled units at most."""

STYLE: Final = """
body { font: 15px/1.5 system-ui, sans-serif; margin: 2rem auto; max-width: 88rem; padding: 0 1rem; color: #222 }
table { border-collapse: collapse } td, th { padding: .2rem .8rem; text-align: left; border-bottom: 1px solid #ddd }
td.number { text-align: right; font-variant-numeric: tabular-nums } svg { max-width: 100%; height: auto }
td.text { white-space: pre-wrap; overflow-wrap: anywhere }
h3 { font-size: 1rem; margin: 1rem 0 .2rem } mark { color: inherit; border-radius: 3px } .note { color: #666 }
.images { display: flex; flex-wrap: wrap; gap: 1.2rem } figure { margin: 0 }
figcaption { color: #666; font-size: .85rem }
figure img { width: 140px; margin-right: 2px; image-rendering: pixelated }
"""


def render_report(
    title: str,
    read: str,
    hypotheses: tuple[str, ...],
    sheets: Sequence[Sheet],
    strongest: Mapping[str, list[Finding]],
    *,
    examples: Mapping[Finding, Sequence[Example]] | None = None,
    confidence: float,
) -> str:
    """Return the HTML. ``read`` states how many records were read; ``strongest`` has the findings per measure."""
    parts = [
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>",
        f"<title>{html_text(title)}</title><style>{STYLE}</style><h1>{html_text(title)}</h1>",
        f"<p>{read}. Intervals hold with {confidence:.0%} confidence.",
        f"The false discovery rate of the listed pairs is at most {1 - confidence:.0%}.</p>",
    ]
    by_name = {(sheet.model, sheet.layer, sheet.measure): sheet for sheet in sheets}
    for measure, lines in strongest.items():
        probe = next((sheet for sheet in sheets if sheet.measure == measure and sheet.metric), None)
        heading = f"Strongest by {measure}" + (f": {probe.metric} on held-out records" if probe else "")
        parts.append(_table(heading, lines, by_name, hypotheses))
    if examples:
        parts.append(_examples(examples))
    parts += [_heat_map(sheet, hypotheses) for sheet in sheets if not sheet.metric]
    for measure in strongest:
        lines = [
            sheet.line(hypotheses, 0, column)
            for column in range(len(hypotheses))
            for sheet in sheets
            if sheet.measure == measure and sheet.metric and np.isfinite(sheet.score[0, column])
        ]
        if lines:
            parts.append(_table(f"All probes: {measure}", lines, by_name, hypotheses))
    return "\n".join(parts) + "</html>\n"


def _number(value: float | None) -> str:
    return "–" if value is None else f"{value:.3f}"


def _table(
    heading: str, lines: list[Finding], sheets: Mapping[tuple[str, str, str], Sheet], hypotheses: tuple[str, ...]
) -> str:
    """Render the findings of one measure. A probe's score is shown beside its baselines."""
    if not lines:
        return f"<h2>{html_text(heading)}</h2><p>No significant findings.</p>"
    first = sheets[lines[0].model, lines[0].layer, lines[0].measure]
    names = ["model", "layer", "units" if first.metric else "unit", "hypothesis", first.metric or first.measure]
    names += ["interval", *(f"baseline: {each}" for each in first.baselines)]
    rows = []
    for each in lines:
        column = hypotheses.index(each.hypothesis)
        baselines = [sheets[each.model, each.layer, name].line(hypotheses, 0, column).score for name in first.baselines]
        numbers = [_number(each.score), f"{_number(each.low)} to {_number(each.high)}", *map(_number, baselines)]
        rows.append(
            _cells("<tr><td class=text>", "<td class=text>", (each.model, each.layer, each.unit, each.hypothesis))
            + _cells("<td class=number>", "<td class=number>", numbers)
            + (f"<td>{'yes' if each.believed else 'no'}" if first.metric else "")
        )
    head = _cells("<tr><th>", "<th>", [*names, "beats them"] if first.metric else names)
    return f"<h2>{html_text(heading)}</h2><table>{head}{''.join(rows)}</table>"


def _cells(opening: str, separator: str, texts: Iterable[object]) -> str:
    return opening + separator.join(html_text(str(text)) for text in texts)


def _examples(examples: Mapping[Finding, Sequence[Example]]) -> str:
    heading = (
        "<h2>Top examples of the strong units</h2><p class=note>The records on which a unit is highest (red), or "
        "lowest if its score is negative (blue). The stronger the colour of a token or of a part of an image, "
        "the further the unit is from its mean there.</p>"
    )
    parts = [heading]
    for finding, found in examples.items():
        where = " ".join(filter(None, (finding.model, finding.layer)))
        rgb = (70, 130, 230) if (finding.score or 0) < 0 else (235, 80, 70)
        colour = ",".join(map(str, rgb))
        parts.append(
            f"<h3>{html_text(finding.hypothesis)}: unit {finding.unit} <span class=note>of {html_text(where)}, "
            f"{html_text(finding.measure)} {_number(finding.score)}</span></h3>"
        )
        if figures := [_figure(example, example.image, rgb) for example in found if example.image is not None]:
            parts.append(f"<div class=images>{''.join(figures)}</div>")
            continue
        parts.append("<table><tr><th>record<th>peak<th>excerpt")
        for example in found:
            text = "".join(
                f"<mark style='background:rgba({colour},{0.8 * weight**2:.2f})'>{html_text(piece)}</mark>"
                if weight > 0.2
                else html_text(piece)
                for piece, weight in example.pieces
            )
            parts.append(
                f"<tr><td class=number>{example.record}<td class=number>{example.peak:.3g}<td class=text>{text}"
            )
        parts.append("</table>")
    return "".join(parts)


def _figure(example: Example, image: Array, rgb: tuple[int, int, int]) -> str:
    """Render an image, and beside it a dimmed copy under its activation map."""
    pictures = {f"record {example.record}": image}
    if (heat := example.activation_map) is not None:
        shape = np.maximum(image.shape[:2], np.minimum(heat.shape, THUMBNAIL_PIXELS))
        weights = _resized(heat, shape)[..., None] ** 2
        grey = _resized(image, shape).mean(axis=2, keepdims=True) * 0.55
        pictures["its activation map"] = (grey + 0.75 * weights * (np.array(rgb) - grey)).astype(np.uint8)
    images = "".join(
        f"<img alt='{text}' src='data:image/png;base64,{base64.b64encode(_png(pixels)).decode()}'>"
        for text, pixels in pictures.items()
    )
    return f"<figure>{images}<figcaption>record {example.record}, peak {example.peak:.3g}</figcaption></figure>"


def _resized(values: Array, shape: Array) -> Array:
    down, across = (
        ((np.arange(new) + 0.5) * old / new).astype(int) for old, new in zip(values.shape, shape, strict=False)
    )
    return np.asarray(values[down][:, across])


def _heat_map(sheet: Sheet, hypotheses: tuple[str, ...]) -> str:
    """Render units (columns) by hypotheses (rows); stronger scores are darker."""
    scores = np.nan_to_num(sheet.score.T, posinf=0.0, neginf=0.0)
    strongest = np.abs(scores).max(axis=1)
    scored = np.flatnonzero(np.isfinite(sheet.score).any(axis=0))
    if not len(scored):
        return ""
    # The strongest are shown, in the order in which they were given.
    shown = np.sort(scored[np.argsort(-strongest[scored], kind="stable")[:ROWS_MAX]])
    most = float(strongest.max()) or 1.0
    image = base64.b64encode(_png(_colours(scores[shown] / most))).decode()
    height = ROW * len(shown)
    names = "".join(
        f"<text x={LEFT - 6} y={ROW * (place + 0.8):.1f} text-anchor=end>{html_text(_short(hypotheses[column]))}"
        f"<title>{html_text(hypotheses[column])}</title></text>"
        for place, column in enumerate(shown)
    )
    where = " ".join(filter(None, (sheet.model, sheet.layer)))
    left_out = f" The {len(shown)} strongest of {len(scored)} hypotheses." if len(shown) < len(scored) else ""
    return (
        f"<h2>{html_text(sheet.measure)}: {html_text(where)}</h2>"
        f"<p class=note>One cell per unit and hypothesis.{left_out}</p>"
        f"<svg viewBox='0 -18 {LEFT + WIDTH + 16} {height + AXIS + 18}' width={LEFT + WIDTH + 16} font-size=11 "
        f"font-family=sans-serif style='max-width:100%;height:auto'>{names}"
        f"<image x={LEFT} y=0 width={WIDTH} height={height} preserveAspectRatio=none style='image-rendering:pixelated' "
        f"href='data:image/png;base64,{image}'/>{_axes(sheet, height, most, signed=bool((scores < 0).any()))}</svg>"
    )


def _axes(sheet: Sheet, height: int, most: float, *, signed: bool) -> str:
    """The frame, titles and ticks of a heat map, and its colour scale."""
    units = len(sheet.units)
    step = next(each * 10**power for power in range(12) for each in (1, 2, 5) if units <= TICKS * each * 10**power)
    parts = [
        f"<rect x={LEFT} y=0 width={WIDTH} height={height} fill=none stroke='#999'/>",
        f"<text x={LEFT - 6} y=-6 text-anchor=end font-weight=bold>hypothesis</text>",
        f"<text x={LEFT + WIDTH // 2} y={height + 34} text-anchor=middle font-weight=bold>unit</text>",
    ]
    for unit in range(0, units, step):
        x = LEFT + WIDTH * (unit + 0.5) / units
        parts.append(
            f"<path d='M{x:.1f} {height}v4' stroke='#999'/>"
            f"<text x={x:.1f} y={height + 16} text-anchor=middle>{unit}</text>"
        )
    levels = np.linspace(-1 if signed else 0, 1, 21)
    left, y = LEFT + WIDTH - 170, height + 26
    parts += [
        f"<rect x={left + 6 * place} y={y} width=6 height=10 fill='#{colour.tobytes().hex()}'/>"
        for place, colour in enumerate(_colours(levels))
    ]
    parts.append(
        f"<text x={left - 4} y={y + 9} text-anchor=end>{html_text(sheet.measure)}: {levels[0] * most:.2f}</text>"
        f"<text x={left + 130} y={y + 9}>{most:.2f}</text>"
    )
    return "".join(parts)


def _short(name: str) -> str:
    return name if len(name) <= NAME_CHARACTERS_MAX else name[: NAME_CHARACTERS_MAX - 1] + "…"


def _colours(scores: Array) -> Array:
    """Map scores from -1 (blue) through 0 (white) to 1 (red) to RGB bytes."""
    strength = np.abs(scores)[..., None]
    full = np.where(scores[..., None] < 0, np.array([5, 48, 97]), np.array([140, 10, 30]))
    found: Array = (255 + strength * (full - 255)).astype(np.uint8)
    return found


def _png(pixels: Array) -> bytes:
    """Encode (height, width, 3) bytes as a minimal PNG (ISO/IEC 15948)."""
    height, width, _ = pixels.shape
    lines = np.zeros((height, 1 + 3 * width), np.uint8)
    lines[:, 1:] = pixels.reshape(height, -1)

    def chunk(kind: bytes, content: bytes) -> bytes:
        return struct.pack(">I", len(content)) + kind + content + struct.pack(">I", zlib.crc32(kind + content))

    header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
    return (
        b"\x89PNG\r\n\x1a\n"
        + chunk(b"IHDR", header)
        + chunk(b"IDAT", zlib.compress(lines.tobytes()))
        + chunk(b"IEND", b"")
    )
