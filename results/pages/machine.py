"""The machine, and what it may have done to the figures."""

from collections.abc import Iterable
from statistics import median
from typing import Any

from .report import Report, ReportError


def commit(environment: Any) -> str:
    return f"{environment['commit'][:8]}{' with uncommitted changes' if environment['dirty'] else ''}"


def description(report: Report) -> str:
    host = report.data["environment"]
    return (
        f"Quorate {host['version']}, commit {commit(host)}, profile `{host['profile']}`, "
        f"measured on {host['time'][:10]}. "
        f"{'Virtual machine' if host['virtual_machine'] else 'Machine'}: {host['cores']} cores of {host['cpu']}, "
        f"{host['memory_bytes'] / 2**30:.0f} GiB RAM, {host['os']} {host['kernel']}, {host['file_system']}."
    )


def syncs(quorums: Report) -> str:
    """The probe syncs alone and without pauses, so its time is not the one that a write waits for."""
    healthy = quorums.runs(place="one machine", quorum=2, faults=[])
    runs = [run for run in healthy if "open" in run["case"]["load"]["arrivals"]]
    syncs_us = [node["log"]["sync_us"]["p50"] for run in runs for node in run["nodes"] if node["log"]]
    if not syncs_us:
        raise ReportError(f"the report '{quorums.name}' lacks the nodes' sync times at n = 2 on one machine")
    return (
        f"A sync took {quorums.data['environment']['fsync']['p50_us']:,} µs alone, "
        f"and {median(syncs_us):,.0f} µs in the run of n = 2 on one machine."
    )


def repeats(reports: Iterable[Report]) -> str:
    return " or ".join(map(str, sorted({report.data["plan"]["repeats"] for report in reports})))
