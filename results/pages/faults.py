"""What the five faults do to Quorate, and one surge to each store."""

from collections.abc import Mapping

from . import markdown
from .report import Report, number
from .stores import STORES

FAULTS = {
    "leader-kill": "The leader's process dies",
    "leader-pause": "The leader falls silent",
    "catch-up": "A follower pauses at full load",
    "slow-leader": "The leader's links slow down",
    "overload": "The load exceeds the links",
}

# Calls arrive at random, so a rate counts as reached from this share of it on.
REACHED_SHARE = 0.95


def goodput(report: Report, store: str = "") -> tuple[str, str]:
    """The calls per second that succeeded during the fault, and those that were offered."""
    case = rf" \({store}\)" if store else ""
    found = report.find(rf"^Goodput during the fault{case}: (\S+) of (\S+) calls")
    return found[1], found[2]


def downtime(report: Report) -> str:
    time = report.figures()["downtime"]
    return "the rest of the run" if time == "never" else time


def latency_recovery(report: Report) -> str:
    if "did not recover" in report.summary:
        return "never"
    return report.find("Latency recovered within (.*?) of the fault's end")[1]


def overload(report: Report) -> str:
    succeeded, offered = goodput(report)
    time = latency_recovery(report)
    recovery = "does not recover within the run" if time == "never" else f"recovers within {time} afterwards"
    return f"Offered {offered} writes/s over narrow links, a cluster acknowledges {succeeded}, and latency {recovery}."


def row(fault: str, report: Report) -> list[str]:
    figures = report.figures()
    if report.remarks("Goodput"):
        rate, recovery = " of ".join(goodput(report)), f"latency: {latency_recovery(report)}"
    else:
        rate, recovery = "–", f"followers: {figures['catch-up']}"
    cells = [downtime(report), figures["write p99"], rate, figures["failed (share)"], recovery]
    # The long commands would otherwise push a unit into the next line.
    return [fault, *(cell.replace(" ", "\N{NO-BREAK SPACE}") for cell in cells), report.source]


def table(reports: Mapping[str, Report]) -> str:
    heads = ["fault", "downtime", "write p99", "goodput/s", "failed in the run", "recovered within", "command"]
    return markdown.table(heads, [row(fault, reports[name]) for name, fault in FAULTS.items()])


def surge_outcome(report: Report, store: str) -> str:
    """A store is overloaded if it falls behind the offered rate, and so far that calls fail."""
    succeeded, offered = goodput(report, store)
    failed = report.figures(store)["failed (share)"]
    if number(succeeded) >= REACHED_SHARE * number(offered):
        verdict = "kept up"
    elif failed == "0 %":
        verdict = "fell behind, but was not overloaded enough to fail calls"
    else:
        verdict = "was overloaded"
    planned = number(report.find(r"([\d,]+) calls/s")[1]) * number(report.find(r"load at (\S+) times")[1])
    outcome = (
        f"- {STORES[store]} {verdict}: its goodput was {succeeded} of {offered} writes/s, "
        f"and {failed} of the run's calls failed."
    )
    if number(offered) < REACHED_SHARE * planned:
        outcome += f" The load generator could not send all {planned:,.0f} a second."
    return outcome


def surge(report: Report) -> str:
    return "\n".join(surge_outcome(report, store) for store in report.rows())
