"""Results of an inspection: the table of scores, ranking, and the JSON Lines file format."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import msgspec
import numpy as np

from replica.extras import extra
from replica.files.atomic_files import AtomicFile
from synod.datasets.inspection.errors import InspectionError
from synod.datasets.inspection.measures import MEASURES
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.report import LINES, render_report
from synod.datasets.inspection.score_matrix import Finding, Sheet
from synod.datasets.inspection.top_examples import Example

FORMAT: Final = 1
"""File format version. It changes when an older reader would misread a file."""


@dataclass(frozen=True, slots=True)
class Findings:
    """All scores of an inspection. Iterating yields one `Finding` per unit, hypothesis and measure."""

    hypotheses: tuple[str, ...]
    sheets: tuple[Sheet, ...]
    records: int
    """Records read before all confidence intervals were narrow enough."""
    records_all: int
    confidence: float
    coefficients: dict[tuple[str, str, str, str], Array] = field(default_factory=dict)
    """Probe coefficients, (units of the group, hypotheses), by model, layer, measure and group."""
    unconverged: int = 0
    """Number of probes that did not converge within the limit on passes."""
    execution: Any = None
    """The execution in the metadata store."""
    examples: dict[Finding, tuple[Example, ...]] = field(default_factory=dict)
    """For each of `strong_units`, the records on which the unit is highest (lowest, if the score is negative)."""

    def __iter__(self) -> Iterator[Finding]:
        for sheet in self.sheets:
            for unit in range(len(sheet.units)):
                for column in range(len(self.hypotheses)):
                    yield sheet.line(self.hypotheses, unit, column)

    def __len__(self) -> int:
        return sum(sheet.score.size for sheet in self.sheets)

    @property
    def measures(self) -> tuple[str, ...]:
        """The names of the measures, excluding baselines."""
        return tuple(dict.fromkeys(sheet.measure for sheet in self.sheets if not sheet.guess))

    def strongest(self, count: int = 20, measure: str | None = None, *, believed: bool = True) -> list[Finding]:
        """Return the top findings by `Sheet.strength`; by default only the statistically significant ones."""
        known = {*MEASURES, *(sheet.measure for sheet in self.sheets)}
        if measure is not None and measure not in known and not measure.startswith(("logistic l", "linear")):
            raise InspectionError(f"there is no measure {measure!r} in these findings; there are {self.measures}")
        found: list[tuple[float, int, int, int]] = []
        for number, sheet in enumerate(self.sheets):
            if sheet.guess or measure not in {None, sheet.measure}:
                continue
            strength = np.abs(np.nan_to_num(sheet.strength))
            strength = np.where(sheet.believed, strength, -1.0) if believed else strength
            flat = strength.ravel()
            best = np.argpartition(-flat, count - 1)[:count] if count < flat.size else np.arange(flat.size)
            found += [(-flat[place], number, *divmod(int(place), flat.shape[0] // len(sheet.units))) for place in best]
        chosen = sorted(each for each in found if each[0] <= 0)[:count]
        return [self.sheets[number].line(self.hypotheses, unit, column) for _, number, unit, column in chosen]

    def top_units(
        self,
        hypothesis: str,
        count: int = 10,
        measure: str | None = None,
        *,
        model: str | None = None,
        layer: str | None = None,
    ) -> list[Finding]:
        """Return the significant units of one layer that best match a hypothesis, for example to `verify` them.

        The default measure is the first that scores single units.
        """
        if hypothesis not in self.hypotheses:
            raise InspectionError(f"there is no hypothesis {hypothesis!r}; there are {self.hypotheses!r:.400}")
        measure = measure or next((sheet.measure for sheet in self.sheets if not sheet.metric), None)
        if measure is None:
            raise InspectionError("these findings score no single units: inspect with 'correlation'")
        sheet, column = self.sheet(measure, model=model, layer=layer), self.hypotheses.index(hypothesis)
        strength = np.nan_to_num(sheet.strength[:, column])
        order = np.argsort(-np.abs(strength), kind="stable")
        is_believed = sheet.believed[order, column]
        return [sheet.line(self.hypotheses, unit, column) for unit in order[is_believed][:count]]

    def strong_units(self) -> list[Finding]:
        """Return the findings that get examples: the best unit of each leading hypothesis, then the strongest pairs."""
        found: dict[tuple[Any, ...], Finding] = {}
        for measure in dict.fromkeys(sheet.measure for sheet in self.sheets if not sheet.metric):
            best: dict[str, Finding] = {}
            lines = [
                sheet.line(self.hypotheses, int(unit), column)
                for sheet in self.sheets
                if sheet.measure == measure
                for column, unit in enumerate((np.abs(np.nan_to_num(sheet.strength)) * sheet.believed).argmax(axis=0))
            ]
            for each in sorted(lines, key=lambda each: -abs(each.score or 0)):
                if each.believed:
                    best.setdefault(each.hypothesis, each)
            for each in (*list(best.values())[:LINES], *self.strongest(LINES, measure)):
                found.setdefault((each.model, each.layer, each.unit, each.hypothesis), each)
        return list(found.values())

    def sheet(self, measure: str, *, model: str | None = None, layer: str | None = None) -> Sheet:
        """Return the scores of a measure as arrays. Specify the model and layer if there are several."""
        found = [
            each
            for each in self.sheets
            if each.measure == measure and model in {None, each.model} and layer in {None, each.layer}
        ]
        if len(found) != 1:
            available = [(each.model, each.layer, each.measure) for each in self.sheets]
            raise InspectionError(f"{len(found)} of the sheets match, expected 1; available: {available}")
        return found[0]

    def to_pandas(self) -> Any:
        """Return the findings as a data frame."""
        with extra("data"):
            import pandas as pd

        return pd.DataFrame([msgspec.structs.asdict(each) for each in self], columns=Finding.__struct_fields__)

    def save(self, path: str | os.PathLike[str]) -> None:
        """Write the findings as JSON Lines: a header, then one line per finding."""
        encoder = msgspec.json.Encoder()
        header = {
            "format": FORMAT,
            "records": self.records,
            "records_all": self.records_all,
            "confidence": self.confidence,
            "hypotheses": self.hypotheses,
        }
        with AtomicFile(path) as file:
            file.write(encoder.encode(header) + b"\n")
            for each in self:
                file.write(encoder.encode(each) + b"\n")

    def page(self, title: str = "Inspection") -> str:
        """Return an HTML report: the strongest findings, their top examples, probes, and a heat map per layer."""
        read = f"{self.records:,} of {self.records_all:,} records were read"
        strongest = {each: self.strongest(LINES, each) for each in self.measures}
        return render_report(
            title, read, self.hypotheses, self.sheets, strongest, examples=self.examples, confidence=self.confidence
        )


def read(path: str | os.PathLike[str]) -> tuple[dict[str, Any], list[Finding]]:
    """Read a file written by `Findings.save`; return its header and findings."""
    try:
        lines = Path(path).read_bytes().splitlines()
        header = msgspec.json.decode(lines[0])
        if header["format"] != FORMAT:
            raise InspectionError(f"{path} has format {header['format']}, and this version reads {FORMAT}")
        return header, msgspec.json.Decoder(list[Finding]).decode(b"[" + b",".join(lines[1:]) + b"]")
    except (msgspec.MsgspecError, LookupError, TypeError) as error:
        raise InspectionError(f"{path} is not a valid findings file: {error}") from error
