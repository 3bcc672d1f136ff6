"""Joins the charts over time of a report's HTML page into one SVG file."""

import re
from pathlib import Path

from .report import ReportError

CHARTS = ("Writes per second", "Latency")
# The space for a title above a chart, and for a caption below it.
MARGIN_PX = 24


def find(pattern: str, file: Path, what: str) -> re.Match[str]:
    if not (found := re.search(pattern, file.read_text(encoding="utf-8"), re.DOTALL)):
        raise ReportError(f"{file.name} of the report '{file.parent.name}' lacks {what}")
    return found


def over_time(rendered: Path) -> str:
    """Takes the directory of a report. The style of its costs.svg brings a light and a dark background."""
    parts = [find("<style>.*?</style>", rendered / "costs.svg", "a style")[0]]
    right = bottom = 0
    for title in CHARTS:
        pattern = rf'<h3>{title}</h3>\s*<svg viewBox="0 0 (\d+) (\d+)"[^>]*>(.*?)</svg>\s*<figcaption>(.*?)<'
        width, height, chart, caption = find(pattern, rendered / "report.html", f"the chart '{title}'").groups()
        middle = int(width) // 2
        parts.append(
            f'<g transform="translate({right} {MARGIN_PX})">{chart}'
            f'<text class="strong middle" x="{middle}" dy="-0.7em">{title}</text>\n'
            f'<text class="middle" x="{middle}" y="{height}" dy="1.2em">{caption}</text></g>'
        )
        right, bottom = right + int(width), max(bottom, int(height) + 2 * MARGIN_PX)
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {right} {bottom}" role="img">'
    return "\n".join([opening, *parts, "</svg>\n"])
