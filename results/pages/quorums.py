"""What each n costs in each topology."""

from . import markdown
from .report import Named, Report, Section, without_brackets

QUORUMS = ("n = 1", "n = 2", "n = 3")


def cost(report: Report, quorum: str) -> str:
    """How a write compares with one at the n before, in the topologies with a clear difference."""
    places = Named[str]("the topologies of results/pages/quorums.py")
    places |= {
        "one machine": "on one machine",
        "three zones": "across zones",
        "three regions": "across regions",
        "one slow disk": "with one slow disk",
    }
    added = {places[without_brackets(title)]: rows[quorum]["adds"] for title, rows in report.table().items()}
    costs = [
        f"{time.removeprefix('-')} {'faster' if time.startswith('-') else 'slower'} {place}"
        for place, time in added.items()
        if not time.endswith("?")
    ]
    return markdown.listed(costs or ["no slower beyond the noise"])


def lag(report: Report, place: str) -> str:
    rows = next(rows for title, rows in report.table().items() if title.startswith(place))
    return rows["n = 2"]["median lag"]


def advice(report: Report) -> str:
    found = report.find(r"^(Use n = [^:\n]*:) (.*)")
    return f"**{found[1]}** {found[2]}"


def load(report: Report) -> str:
    rate = report.find(r"([\d,]+) calls/s")[1]
    loads = [case["load"] for case in report.data["plan"]["cases"]]
    in_flight = max(load["clients"] * load["in_flight"] for load in loads)
    return f"Latency and lag are at {rate} writes/s, and the maximum rate has {in_flight:,} writes in flight."


def table(report: Report) -> str:
    def row(title: str, rows: Section) -> list[str]:
        latencies = [rows[quorum][figure] for quorum in QUORUMS for figure in ("median write", "p99")]
        cells = [*latencies, rows["n = 2"]["median lag"], rows["n = 2"]["max writes/s"]]
        return [title.replace("emulated ", ""), *map(without_brackets, cells)]

    heads = [head for quorum in QUORUMS for head in (f"{quorum}: median", "p99")]
    rows = [row(title, rows) for title, rows in report.table().items()]
    return markdown.table(["emulated topology", *heads, "median lag", "max writes/s"], rows)
