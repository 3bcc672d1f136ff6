"""The pages as they follow from the files in results/reference. This needs no harness."""

import json
from collections.abc import Mapping
from pathlib import Path

from . import markdown, opening, readme, results
from .report import Report

ROOT = Path(__file__).resolve().parents[2]
STORED = ROOT / "results/reference"
README, RESULTS = ROOT / "README.md", ROOT / "docs/results.md"

# docs/results.md takes nothing from this run, so it may be of another commit than those that the page describes.
ONLY_FOR_README = ("readme",)


def reports() -> dict[str, Report]:
    return {
        file.stem: Report(file.stem, json.loads(file.read_bytes()), file.with_suffix(".md").read_text(encoding="utf-8"))
        for file in sorted(STORED.glob("*.json"))
    }


def behind_results(reports: Mapping[str, Report]) -> dict[str, Report]:
    return {name: report for name, report in reports.items() if name not in ONLY_FOR_README}


def pages(reports: Mapping[str, Report]) -> dict[Path, str]:
    """The text that each page should have."""
    return {
        README: markdown.filled(README, headline=readme.headline(reports), outages=readme.outages(reports)),
        RESULTS: markdown.filled(RESULTS, results=results.page(behind_results(reports))),
    }


def mismatches(reports: Mapping[str, Report]) -> list[str]:
    prose = opening.mismatches(RESULTS.read_text(encoding="utf-8"), behind_results(reports))
    return [f"the opening of docs/results.md: {mismatch}" for mismatch in prose] + [
        f"a generated part of {page.name} is out of date: run `results/check --write`"
        for page, text in pages(reports).items()
        if text != page.read_text(encoding="utf-8")
    ]


def write_pages(reports: Mapping[str, Report]) -> None:
    for page, text in pages(reports).items():
        page.write_text(text, encoding="utf-8")
