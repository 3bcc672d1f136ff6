"""What the five faults do to Quorate, and one surge to each store."""

from collections.abc import Mapping

from . import markdown
from .report import Report, number
from .stores import STORES

FAULTS = {
    "leader-kill": "The leader crashes",
    "leader-pause": "The leader hangs",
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


def recovery(report: Report) -> str:
    """What followed the end of a slowness. The harness cannot always tell when the latency recovered."""
    if "did not recover" in report.summary:
        return "the cluster does not recover within the run"
    if "Calls failed until" in report.summary:
        return f"calls stop failing after {report.figures()['calls failed until']}"
    return f"latency recovers within {report.find('Latency recovered within (.*?) of the fault')[1]}"


def overload(report: Report) -> str:
    succeeded, _ = goodput(report)
    value_kib, link_mb = map(number, report.find(r"(?s)(\S+)KiB values.*?link 2 = (\S+)MB/s").groups())
    share = number(succeeded) * value_kib * 1024 / (link_mb * 1e6)
    return f"During the overload, acknowledged values fill {100 * share:.0f} % of the links' {link_mb:g} MB/s."


def leader_changes(report: Report) -> str:
    """In how many runs another node took over during the fault."""
    changed = [run["effects"][0]["new_leader"] is not None for run in report.runs()]
    return f"{sum(changed)} of {len(changed)} runs"


def row(fault: str, report: Report) -> list[str]:
    figures = report.figures()
    if report.remarks("Goodput"):
        rate, after = " of ".join(goodput(report)), recovery(report)
    else:
        time = figures["catch-up"]
        rate, after = "–", "followers stay behind" if time == "never" else f"followers catch up within {time}"
    cells = [downtime(report), figures["write p99"], rate, figures["failed (share)"]]
    # The long commands would otherwise push a unit into the next line.
    return [fault, *(cell.replace(" ", "\N{NO-BREAK SPACE}") for cell in cells), markdown.rounded(after), report.source]


def table(reports: Mapping[str, Report]) -> str:
    heads = ["fault", "downtime", "write p99", "goodput/s", "failed in the run", "after the fault", "command"]
    return markdown.table(heads, [row(fault, reports[name]) for name, fault in FAULTS.items()])


def surge_outcome(report: Report, store: str) -> str:
    """Failed calls are those of all runs, as a median would hide a run that had some."""
    succeeded, offered = goodput(report, store)
    aftermath = report.find(rf"^Goodput during the fault \({store}\):.*? a second\.(.*)")[1]
    share = report.rows()[store]["failed"]
    failed = share != "0 %"
    if number(succeeded) >= REACHED_SHARE * number(offered):
        verdict = "failed calls" if failed else "kept up"
    else:
        verdict = "was overloaded" if failed else "fell behind"
    outcome = f"- {STORES[store]} {verdict}: its goodput was {succeeded} of {offered} writes/s."
    return outcome + (f" {share} of all calls failed." if failed else " No call failed in any run.") + aftermath


def surge(report: Report) -> str:
    text = "\n".join(markdown.rounded(surge_outcome(report, store)) for store in report.rows())
    planned = number(report.find(r"([\d,]+) calls/s")[1]) * number(report.find(r"load at (\S+) times")[1])
    offered = {STORES[store]: number(goodput(report, store)[1]) for store in report.rows()}
    if spared := [store for store, rate in offered.items() if rate < REACHED_SHARE * planned]:
        text += f"\n\nThe load generator sent fewer than {planned:,.0f} writes/s to {markdown.listed(spared)}."
        text += " The stores therefore received different numbers of calls."
    return text
