"""Fills results.template, which has those words of docs/results.md that no measurement changes."""

import re
from collections.abc import Mapping
from pathlib import Path
from string import Template

from . import faults, machine, markdown, quorums, readme, stores
from .report import Report, without_brackets


def excerpt(report: Report, subject: str, *columns: str) -> str:
    """Some columns of a report's summary."""
    rows = [[name, *(without_brackets(row[column]) for column in columns)] for name, row in report.rows().items()]
    return markdown.table([subject, *columns], rows)


def scale_table(report: Report) -> str:
    columns = ("calls/s", "ratio", "store of a node", "resident in a node")
    rows = [
        [f"{re.split(' to |,', title)[0]}, {size}", *(without_brackets(row[column]) for column in columns)]
        for title, sizes in report.table().items()
        for size, row in sizes.items()
    ]
    return markdown.table(["load", *columns], rows)


def page(reports: Mapping[str, Report]) -> str:
    shown = [report for report in reports.values() if report.name not in readme.OWN_REPORTS]
    models = ("median write in the slowest site", "visible everywhere", "stale reads", "lost writes", "conflicts")
    text = Template(Path(__file__).with_suffix(".template").read_text(encoding="utf-8")).substitute(
        {f"{report.name}_source": report.source for report in shown},
        advice=quorums.advice(reports["quorums"]),
        cost_of_2=quorums.cost(reports["quorums"], "n = 2"),
        cost_of_3=quorums.cost(reports["quorums"], "n = 3"),
        lag_near=quorums.lag(reports["quorums"], "one machine"),
        lag_far=quorums.lag(reports["quorums"], "three regions"),
        downtime_killed=faults.downtime(reports["leader-kill"]),
        downtime_silent=faults.downtime(reports["leader-pause"]),
        overload=faults.overload(reports["overload"]),
        redis_verdict=stores.redis_verdict(reports["redis"]),
        machine=machine.description(reports["quorums"]),
        syncs=machine.syncs(reports["quorums"]),
        repeats=machine.repeats(shown),
        quorums_load=quorums.load(reports["quorums"]),
        quorums=quorums.table(reports["quorums"]),
        faults=faults.table(reports),
        backlog=reports["catch-up"].find(r"is (\S+ \S+) behind")[1],
        leader_changes=faults.leader_changes(reports["slow-leader"]),
        surge=faults.surge(reports["surge"]),
        margin=f"{100 * stores.MARGIN:.0f} %",
        redis=stores.redis_table(reports["redis"]),
        redis_limits=" ".join(reports["redis"].remarks("The load generator")),
        versus=stores.table(reports["versus"]),
        redis_guarantee=stores.redis_guarantee(reports["versus"]),
        tls=excerpt(reports["tls"], "connections", "writes/s", "median write", "adds", "p99"),
        models=excerpt(reports["models"], "model", *models),
        sites=reports["models"].find(r"each way (.*)")[1],
        scale=scale_table(reports["scale"]),
        capacity=reports["scale"].find(r"emulated capacity ([^\s,]+)")[1],
        scale_values=reports["scale"].find(r"(\S+) values")[1],
        scale_limits=" ".join(reports["scale"].remarks("The CPUs")),
    )
    return "".join(f"{line.rstrip()}\n" for line in text.replace("\n\n\n", "\n\n").splitlines())
