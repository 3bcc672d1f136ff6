"""Fills results.template, which has those words of docs/results.md that no measurement changes."""

import re
from collections.abc import Mapping
from pathlib import Path
from string import Template

from . import faults, leases, machine, markdown, quorums, stores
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
    repeated = [report for report in reports.values() if report.data["plan"]["repeats"] > 1]
    models = ("median write in the slowest site", "visible everywhere", "stale reads", "lost writes", "conflicts")
    text = Template(Path(__file__).with_suffix(".template").read_text(encoding="utf-8")).substitute(
        {f"{report.name}_source": report.source for report in reports.values()},
        **{f"{name}_steal": reports[name].steal for name in ("quorums", "redis", "tls")},
        single_source=reports["volumes-single"].source,
        leases=leases.table(reports),
        overload=faults.overload(reports["overload"]),
        machine=machine.description(reports["quorums"]),
        syncs=machine.syncs(reports["quorums"]),
        repeats=machine.repeats(repeated),
        quorums_load=quorums.load(reports["quorums"]),
        failover_method=quorums.failover_method(reports["quorums"]),
        quorums=quorums.table(reports["quorums"]),
        faults=faults.table(reports),
        backlog=reports["catch-up"].find(r"is (\S+ \S+) behind")[1],
        leader_changes=faults.leader_changes(reports["slow-leader"]),
        surge=faults.surge(reports["surge"]),
        margin=f"{100 * stores.MARGIN:.0f} %",
        redis=stores.redis_table(reports["redis"]),
        redis_limits=stores.generator_limits(reports["redis"]),
        cpu=stores.cpu_table(reports["redis"]),
        single_write_disk=stores.single_write_disk(reports["redis"]),
        versus=stores.table(reports),
        versus_legend=stores.legend(reports),
        versus_tails=stores.tails(reports),
        redis_guarantee=stores.redis_guarantee(reports["versus"]),
        tls=excerpt(reports["tls"], "connections", "writes/s", "median write", "adds", "p99"),
        models=excerpt(reports["models"], "model", *models),
        sites=reports["models"].find(r"each way (.*)")[1],
        scale=scale_table(reports["scale"]),
        capacity=reports["scale"].find(r"emulated capacity ([^\s,]+)")[1],
        scale_values=reports["scale"].find(r"(\S+) values")[1],
        scale_limits=" ".join(reports["scale"].remarks("The CPUs")),
    )
    return "\n".join(line.rstrip() for line in re.sub(r"\n{3,}", "\n\n", text).splitlines())
