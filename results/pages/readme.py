"""The tables of README.md: what each quorum costs and buys, and Quorate beside Redis and etcd."""

from collections.abc import Mapping

from . import markdown, quorums, stores
from .report import Report, without_brackets

COMPARED = ("quorate", "redis", "etcd")


def outages(reports: Mapping[str, Report]) -> str:
    rows = quorums.outages(reports)
    return markdown.table(["quorum", *rows["n = 1"]], [[name, *row.values()] for name, row in rows.items()])


def headline(versus: Report) -> str:
    writes, cores = versus.rows(), versus.data["environment"]["cores"]
    heads = [versus.find(r"\d+ clients")[0], *(stores.with_version(versus, store) for store in COMPARED)]
    rows = [
        [figure, *(without_brackets(writes[store][figure]) for store in COMPARED)]
        for figure in ("writes/s", "median write", "p99")
    ]
    rows.append(["a failover keeps acknowledged writes", "yes", "not if a lagging replica is promoted", "yes"])
    return (
        f"{markdown.table(heads, rows)}\n\n"
        f"Two of three nodes sync each write. All nodes and clients shared {cores} cores and one disk "
        f"([report](results/reference/{versus.name}.md))."
    )
