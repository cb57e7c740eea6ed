"""The plots as a paper prints them: PDF in the width of a column, without titles, which a caption has."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from matplotlib.text import Text

from bench.report.plot_selection import file_name, select_plots
from bench.report.style import Palette, in_column, render
from bench.report.views import experiments_of
from bench.results import ResultSet

__all__ = ["COLUMN_MM", "without_title", "write_figures"]

COLUMN_MM: Final = 84.0
"""Of a page with two columns, as the ACM and the IEEE set them."""

MM_PER_INCH: Final = 25.4
POINTS_PER_INCH: Final = 72

FONT_SIZE_PT: Final = 7.5
"""The largest."""

CHARACTERS_PER_INCH: Final = 17
"""Of that size."""

MARKER_WIDTH_CHARACTERS: Final = 6
"""What the mark before a name in the legend, and the gap behind it, are as wide as."""


def write_figures(result_set: ResultSet, target: Path, column_mm: float = COLUMN_MM) -> Sequence[Path]:
    """Write the plots of all experiments of a folder as PDF files; returns their paths."""
    views = experiments_of(result_set)
    palette = Palette(list(dict.fromkeys(label for view in views for label in view.labels)))
    target.mkdir(parents=True, exist_ok=True)
    written = []
    for view in views:
        for drawing in select_plots(view, palette):
            path = target / f"{file_name(view.name)}-{drawing.kind}.pdf"
            with in_column(column_mm / MM_PER_INCH):
                path.write_bytes(render(_fit_to_column(without_title(drawing.draw())), "pdf"))
            written.append(path)
    return written


def without_title(fig: Any) -> Any:
    """The figure without its headline; the names of its panels stay."""
    if fig.get_suptitle():
        fig.suptitle("")
        return fig
    for axes in fig.axes:
        for place in ("left", "center"):
            axes.set_title("", loc=place)
    return fig


def _fit_to_column(fig: Any) -> Any:
    """The figure with letters of one size, and its legend in as many columns as are wide enough for it."""
    for text in fig.findobj(Text):
        text.set_fontsize(min(text.get_fontsize(), FONT_SIZE_PT))
    width, height = fig.get_size_inches()
    if len(fig.axes) == 1:
        axes = fig.axes[0]
        axes.set_xlabel(textwrap.fill(axes.get_xlabel(), int(CHARACTERS_PER_INCH * 0.7 * width)))
    for legend in list(fig.legends):
        handles, names = legend.legend_handles, [text.get_text() for text in legend.get_texts()]
        available = CHARACTERS_PER_INCH * width
        columns = max(1, min(4, len(names), int(available // (max(map(len, names)) + MARKER_WIDTH_CHARACTERS))))
        legend.remove()
        fig.legend(
            handles, names, loc="outside lower center", ncols=columns, fontsize=FONT_SIZE_PT, frameon=False,
            columnspacing=1.2,
        )  # fmt: skip
        rows = math.ceil(len(names) / columns)
        fig.set_size_inches(width, height + (rows - 1) * 1.5 * FONT_SIZE_PT / POINTS_PER_INCH)
    return fig
