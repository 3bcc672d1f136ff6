"""The tables of README.md: what each quorum costs and buys, and Quorate beside Redis and etcd."""

from collections.abc import Mapping

from . import faults, markdown, stores
from .report import Report, number, without_brackets

# The reports that only README.md shows.
OWN_REPORTS = ("readme", "outages")


def outages(report: Report) -> str:
    """The last table of `bench-harness quorums`."""
    rows = report.table("^Failures with")[""]
    return markdown.table(["", *rows["n = 1"]], [[name, *row.values()] for name, row in rows.items()])


def headline(reports: Mapping[str, Report]) -> str:
    versus, redis = reports["versus"], reports["redis"]
    writes, reads = versus.rows(), redis.rows()["reads/s at 64 × 1"]
    clients, host = versus.find(r"\d+ clients")[0], versus.data["environment"]
    rows = [
        [f"{figure}, {clients}", *(without_brackets(writes[store][figure]) for store in ("quorate", "redis", "etcd"))]
        for figure in ("writes/s", "median write", "p99")
    ]
    rows.append(["reads/s, 64 clients", reads["Quorate"], reads["Redis"], "not measured"])
    rows.append(["a failover keeps acknowledged writes", "yes", "not if a lagging replica is promoted", "yes"])
    lines = [
        markdown.table(["", "Quorate", "Redis", "etcd"], rows),
        "",
        "Two of three servers sync each write. Reads are linearizable in Quorate, and from a single server in Redis.",
        f"All servers and the load shared {host['cores']} cores of {host['cpu']} and one disk.",
    ]
    disk = max((without_brackets(row[stores.RATIO]) for row in stores.disk(redis)), key=number, default="1")
    if number(disk) > 1:
        lines.append(f"Quorate writes up to {disk} × as many bytes to disk as Redis.")
    killed, silent = (faults.downtime(reports[name]) for name in ("leader-kill", "leader-pause"))
    lines += ["", f"There, writes pause for {killed} after a crash of Quorate's leader, and for {silent} after a hang."]
    return "\n".join(lines)
