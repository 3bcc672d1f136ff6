"""What each n costs in each topology."""

from . import markdown
from .report import Report, Section, without_brackets

QUORUMS = ("n = 1", "n = 2", "n = 3")


def topology(report: Report, place: str) -> Section:
    sections = report.table()
    return sections[next((title for title in sections if title.startswith(place)), place)]


def outages(report: Report) -> Section:
    """The last table of `bench-harness quorums`: what failures do at each n."""
    return report.table("^Failures with")[""]


def load(report: Report) -> str:
    rate = report.find(r"([\d,]+) calls/s")[1]
    loads = [case["load"] for case in report.data["plan"]["cases"]]
    in_flight = max(load["clients"] * load["in_flight"] for load in loads)
    return f"Latency and lag are measured at {rate} writes/s, and the maximum rate with {in_flight:,} writes in flight."


def failover_method(report: Report) -> str:
    """A caveat for a report whose clients had no site of their own."""
    if any(link.get("site") for case in report.data["plan"]["cases"] for link in case["links"]):
        return ""
    return "The measured clients were beside every node, so their way is added to that write, but not to the pause."


def table(report: Report) -> str:
    def row(title: str, rows: Section) -> list[str]:
        latencies = [rows[quorum][figure] for quorum in QUORUMS for figure in ("median write", "p99")]
        cells = [*latencies, rows["n = 2"]["median lag"], rows["n = 2"]["max writes/s"]]
        return [markdown.rounded(title.replace("emulated ", "")), *map(without_brackets, cells)]

    heads = [head for quorum in QUORUMS for head in (f"{quorum}: median", "p99")]
    rows = [row(title, rows) for title, rows in report.table().items()]
    return markdown.table(["emulated topology", *heads, "median lag", "max writes/s"], rows)
