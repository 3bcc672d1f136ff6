"""The machine, and what it may have done to the figures."""

from collections.abc import Iterable
from statistics import median
from typing import Any

from .markdown import rounded
from .report import Report, ReportError


def commit(environment: Any) -> str:
    return f"{environment['commit'][:8]}{' with uncommitted changes' if environment['dirty'] else ''}"


def description(report: Report) -> str:
    host = report.data["environment"]
    return (
        f"Quorate {host['version']} was built with the profile `{host['profile']}`, and measured on {host['time'][:10]}. "
        f"The {'virtual ' if host['virtual_machine'] else ''}machine has {host['cores']} cores of {host['cpu']}, "
        f"{host['memory_bytes'] / 2**30:.0f} GiB of RAM, {host['os']} {host['kernel']} and {host['file_system']}."
    )


def syncs(quorums: Report) -> str:
    """The probe syncs alone and without pauses, so its time is not the one that a write waits for."""
    healthy = quorums.runs(place="one machine", quorum=2, faults=[])
    runs = [run for run in healthy if "open" in run["case"]["load"]["arrivals"]]
    syncs_us = [node["log"]["sync_us"]["p50"] for run in runs for node in run["nodes"] if node["log"]]
    if not syncs_us:
        raise ReportError(f"the report '{quorums.name}' lacks the nodes' sync times at n = 2 on one machine")
    return rounded(
        f"A sync took {quorums.data['environment']['fsync']['p50_us']:,} µs on the idle machine, "
        f"and {median(syncs_us):,.0f} µs under the load of [Quorums](#quorums)."
    )


def repeats(reports: Iterable[Report]) -> str:
    return " or ".join(map(str, sorted({report.data["plan"]["repeats"] for report in reports})))
