"""Compares the prose that opens docs/results.md with the reports. Its wording is free, but not the order of figures."""

import re
from collections.abc import Iterator, Mapping
from itertools import zip_longest

from . import faults, quorums, stores
from .markdown import NUMBER, rounded
from .report import Report, number


def figures(reports: Mapping[str, Report]) -> dict[str, str]:
    """The figures that the prose must have, in its order."""
    near, far = (quorums.topology(reports["quorums"], place) for place in ("one machine", "three regions"))
    redis = reports["redis"]
    writes, reads = (stores.ratios(redis, figure) for figure in ("writes/s", "reads/s"))
    volumes = reports["volumes"].rows()
    return {
        "the number of clients on volumes": reports["volumes"].find(r"(\d+) clients")[1],
        "Quorate's writes/s on volumes": volumes["quorate"]["writes/s"],
        "Redis's writes/s on volumes": volumes["redis"]["writes/s"],
        "etcd's writes/s on volumes": volumes["etcd"]["writes/s"],
        "PostgreSQL's writes/s on volumes": volumes["postgres"]["writes/s"],
        "the lowest ratio of writes/s to Redis": min(writes, key=number),
        "the highest ratio of writes/s to Redis": max(writes, key=number),
        "the lowest ratio of reads/s to Redis": min(reads, key=number),
        "the highest ratio of reads/s to Redis": max(reads, key=number),
        "the highest ratio of disk bytes": max(stores.ratios(redis, "disk/write"), key=number),
        "what n = 2 adds on one machine": near["n = 2"]["adds"],
        "what n = 2 adds across regions": far["n = 2"]["adds"],
        "the median write at n = 3 across regions": far["n = 3"]["median write"],
        "the median lag at n = 2 across regions": far["n = 2"]["median lag"],
        "the downtime after a crash": faults.downtime(reports["leader-kill"]),
        "the downtime after a hang": faults.downtime(reports["leader-pause"]),
        "the downtime after a crash with a lease": faults.downtime(reports["leader-kill-lease"]),
    }


def claims(reports: Mapping[str, Report]) -> dict[str, bool]:
    """What the prose says without a figure, and whether the reports agree."""
    one, two, three = (quorums.outages(reports["quorums"])[quorum] for quorum in quorums.QUORUMS)
    disk = "lost writes: leader's disk"
    return {
        "n = 2 is recommended": "Use n = 2 of 3" in reports["quorums"].markdown,
        "n = 1 loses writes with the leader's disk": number(one[disk]) > 0,
        "n = 2 and n = 3 lose no write": number(two[disk]) == number(three[disk]) == 0,
        "writes continue at n = 2": not any(re.search("stop|over", cell) for cell in two.values()),
        "writes stop at n = 3": three["nearest follower down"] == three["leader down"] == "writes stop",
    }


def mismatches(page: str, reports: Mapping[str, Report]) -> Iterator[str]:
    prose = re.sub(r"n = \d( of \d)?", "", " ".join(page.partition("<!--")[0].split()))
    written = re.findall(rf"-?{NUMBER}(?: [µm]?s\b)?", prose)
    measured = {name: rounded(re.split(r" \(|\?", cell)[0]) for name, cell in figures(reports).items()}
    for name, figure in zip_longest(measured, written):
        if name is None:
            yield f"no report backs the figure {figure}: add it to results/pages/opening.py"
        elif figure != measured[name]:
            yield f"{name} is {measured[name]}, but the text has {figure or 'no figure'}"
    yield from (f"the reports do not show that {claim}" for claim, holds in claims(reports).items() if not holds)
