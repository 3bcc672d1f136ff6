"""What a lease saves on reads, and what it adds to a failover."""

from collections.abc import Mapping

from . import faults, markdown
from .report import Report

RUNS = ("reads", "far-reads", "leader-kill")


def with_lease(reports: Mapping[str, Report]) -> list[Report]:
    return [reports[f"{name}-lease"] for name in RUNS]


def without_lease(reports: Mapping[str, Report]) -> list[Report]:
    return [reports[name] for name in RUNS]


def linked(text: str, report: Report) -> str:
    return f"[{text}](../results/reference/{report.name}.md)"


def row(title: str, near: Report, far: Report, kill: Report) -> list[str]:
    return [
        title,
        linked(near.figures()["reads/s"], near),
        linked(near.figures()["read p50"], near),
        linked(far.figures()["read p50"], far),
        linked(faults.downtime(kill), kill),
    ]


def table(reports: Mapping[str, Report]) -> str:
    heads = ["leader", "one machine: reads/s", "median", "three regions: median", "downtime after a crash"]
    lease = reports["reads-lease"].data["command"].partition("--lease ")[2].split()[0]
    rows = [row("without a lease", *without_lease(reports)), row(f"with a lease of {lease}", *with_lease(reports))]
    return markdown.table(heads, rows)
