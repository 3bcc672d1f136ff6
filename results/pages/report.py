"""A stored report, as the harness shows it.

Pages round the text that the harness prints, so a page and the report that it links to always agree.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NoReturn, TypeVar

T = TypeVar("T")


class ReportError(Exception):
    """A report lacks what a page needs."""


class Named(dict[str, T]):
    """Sections, rows or cells by name. A missing one is an error that says where it was expected."""

    def __init__(self, place: str) -> None:
        super().__init__()
        self.place = place

    def __missing__(self, name: str) -> NoReturn:
        raise ReportError(f"{self.place} lacks '{name}', and has only {list(self)}")


Row = Named[str]
Section = Named[Row]
Table = Named[Section]


def without_brackets(cell: str) -> str:
    """A figure without its range, or a title without its details."""
    return cell.partition(" (")[0]


def number(cell: str) -> float:
    """The number at the start of a cell. A time is in seconds."""
    if not (found := re.match(r"(\d[\d,.]*)( [µm]s)?", cell)):
        raise ReportError(f"a report has '{cell}' in place of a number")
    return float(found[1].replace(",", "")) * {" µs": 1e-6, " ms": 1e-3}.get(found[2], 1)


def parse_table(markdown: str, place: str) -> Table:
    """A bold row begins a section. Rows before the first are in the section ""."""
    heads, _, *lines = ([cell.strip() for cell in line[1:-1].split("|")] for line in markdown.splitlines())
    columns = [head.removesuffix(" (range)") for head in heads[1:]]
    table, title = Table(place), ""
    for name, *cells in lines:
        if name.startswith("**"):
            title = name.strip("*")
        else:
            row = Row(f"the row '{name}' of {place}")
            row.update(zip(columns, cells, strict=True))
            table.setdefault(title, Section(place))[name] = row
    return table


@dataclass(frozen=True)
class Report:
    name: str
    data: Any
    markdown: str

    @property
    def source(self) -> str:
        """The command, and a link from docs/ to all figures."""
        return f"[`{self.data['command']}`](../results/reference/{self.name}.md)"

    @property
    def summary(self) -> str:
        """What the harness prints without --verbose."""
        return self.markdown.partition("### ")[2].partition("\n#")[0]

    @property
    def steal(self) -> str:
        """A sentence on the CPU steal, if the harness finds that it explains a p99."""
        found = re.search(r"^The VM's host took (\S+ %)", self.summary, re.MULTILINE)
        return f"CPU steal was up to {found[1]} in these runs, which raises the p99." if found else ""

    def find(self, pattern: str) -> re.Match[str]:
        if not (found := re.search(pattern, self.markdown, re.MULTILINE)):
            raise ReportError(f"the report '{self.name}' has nothing that matches '{pattern}'")
        return found

    def remarks(self, start: str) -> list[str]:
        """The lines of the summary that begin with these words."""
        return [line for line in self.summary.splitlines() if line.startswith(start)]

    def table(self, after: str = "") -> Table:
        """The first table after a pattern."""
        return parse_table(self.find(rf"{after}(?s:.*?)((?:^\|.*\n)+)")[1], f"a table of the report '{self.name}'")

    def rows(self) -> Section:
        return self.table()[""]

    def figures(self, case: str = "### All cases") -> Row:
        """The medians of the case with this title, or of the only case."""
        figures = Row(f"'{case}' in the report '{self.name}'")
        figures.update({name: without_brackets(row["n = 2"]) for name, row in self.table(f"^{case}$")[""].items()})
        return figures

    def runs(self, **case: object) -> Iterator[Any]:
        """The runs whose case has these settings."""
        return (run for run in self.data["runs"] if case.items() <= run["case"].items())
