"""The tables of README.md: what each quorum costs and buys, and Quorate beside other stores."""

from collections.abc import Mapping

from . import markdown, quorums, stores
from .report import Report, number, without_brackets

COMPARED = ("quorate", "postgres", "redis", "etcd")


def outages(reports: Mapping[str, Report]) -> str:
    rows = quorums.outages(reports["quorums"])
    return markdown.table(["quorum", *rows["n = 1"]], [[name, *row.values()] for name, row in rows.items()])


def disk_rows(disk: str, versus: Report) -> list[list[str]]:
    def figure(store: str, name: str) -> str:
        return without_brackets(versus.rows()[store][name])

    def latencies(store: str) -> str:
        # A report leaves out a percentile for which a store had too few calls.
        times = figure(store, "median write"), figure(store, "p99"), versus.figures(store).get("write p99.9")
        return ", ".join(f"{1000 * number(time):g}" if time else "–" for time in times) + stores.steal(versus, store)

    rates = [f"writes/s on {disk}", *(figure(store, "writes/s") for store in COMPARED)]
    return [rates, ["median, p99, p99.9 in ms", *map(latencies, COMPARED)]]


def headline(reports: Mapping[str, Report]) -> str:
    volumes = reports["volumes"]
    heads = [volumes.find(r"\d+ clients")[0], *(stores.with_version(volumes, store) for store in COMPARED)]
    rows = [
        *disk_rows("emulated cloud volumes", volumes),
        *disk_rows("one fast disk", reports["versus"]),
        ["a failover keeps acknowledged writes", "yes", *["if the right replica is promoted"] * 2, "yes"],
    ]
    return markdown.table(heads, rows)
