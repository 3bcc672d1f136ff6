"""The tables of README.md: what each quorum costs and buys, and Quorate beside Redis and etcd."""

from collections.abc import Mapping

from . import markdown, quorums, stores
from .report import Report, without_brackets

COMPARED = ("quorate", "redis", "etcd")


def outages(reports: Mapping[str, Report]) -> str:
    rows = quorums.outages(reports["quorums"])
    return markdown.table(["quorum", *rows["n = 1"]], [[name, *row.values()] for name, row in rows.items()])


def disk_rows(disk: str, versus: Report) -> list[list[str]]:
    def figure(store: str, name: str) -> str:
        return without_brackets(versus.rows()[store][name])

    latencies = [
        f"{figure(store, 'median write')}, {figure(store, 'p99')}{stores.steal(versus, store)}" for store in COMPARED
    ]
    return [[f"writes/s on {disk}", *(figure(store, "writes/s") for store in COMPARED)], ["median, p99", *latencies]]


def headline(reports: Mapping[str, Report]) -> str:
    volumes = reports["volumes"]
    heads = [volumes.find(r"\d+ clients")[0], *(stores.with_version(volumes, store) for store in COMPARED)]
    rows = [
        *disk_rows("emulated cloud volumes", volumes),
        *disk_rows("one fast disk", reports["versus"]),
        ["a failover keeps acknowledged writes", "yes", "not if a lagging replica is promoted", "yes"],
    ]
    return markdown.table(heads, rows)
