"""Quorate beside Redis at many loads, and beside all other stores on two kinds of disk."""

from collections.abc import Iterator, Mapping
from statistics import median
from typing import Any

from . import markdown
from .report import Report, ReportError, Section, number, without_brackets

STORES = {
    "quorate": "Quorate",
    "proxy": "Quorate's Redis proxy",
    "redis": "Redis",
    "postgres": "PostgreSQL",
    "etcd": "etcd",
}
OWN = ("quorate", "proxy")
RATIO, STANDING = "paired ratio", "Quorate is"
MARGIN = 0.05
# A host that steals more than this share of the CPU time can delay all calls beyond the 99th percentile.
STEAL_SHARE_MAX = 0.01


def is_loss(figure: str, ratio: float) -> bool:
    """Whether Quorate ÷ another store is to Quorate's disadvantage by more than the margin."""
    return ratio < 1 - MARGIN if figure.endswith("/s") else ratio > 1 + MARGIN


def loads(redis: Report) -> Iterator[tuple[str, Section]]:
    """The figures of each load, by a name such as `16 × 64`."""
    for title, figures in redis.table("^#### Summary in full").items():
        yield title.partition(", for ")[0].split(" at ")[-1].removeprefix("one server with "), figures


def ratios(redis: Report, figure: str) -> list[str]:
    """Quorate ÷ Redis at each load at which the harness judges the figure."""
    rows = [figures[figure] for _, figures in loads(redis) if figure in figures and figures[figure][STANDING] != "–"]
    if not rows:
        raise ReportError(f"the report '{redis.name}' judges '{figure}' at no load")
    return [row[RATIO] for row in rows]


def generator_limits(redis: Report) -> str:
    limits = [line.partition(", so ")[2].split(" may do more ") for line in redis.remarks("The load generator needed")]
    lines = [f"- {store}: {rates.removesuffix('.')}" for store, rates in limits]
    start = "The load generator has one thread, which needed a whole core for these rates. So they are lower bounds:\n"
    return "\n".join([start, *lines]) if lines else ""


def runs_of(report: Report, store: str) -> Iterator[Any]:
    # Reports call the proxy "face".
    return report.runs(system=store if store == "quorate" else {"peer": "face" if store == "proxy" else store})


def runs_at(redis: Report, store: str, calls: str, clients: int, in_flight: int) -> list[Any]:
    load = {"clients": clients, "in_flight": in_flight, "reads": float(calls == "reads")}
    if not (runs := [run for run in runs_of(redis, store) if load.items() <= run["case"]["load"].items()]):
        raise ReportError(f"the report '{redis.name}' lacks {calls} of {store} at {clients} × {in_flight}")
    return runs


def cpu_us(run: Any) -> list[float]:
    """The CPU time per read of the leader, of all followers, and of the load generator."""
    nodes = [[node["usage"] for node in run["nodes"] if node["leader"] == leads] for leads in (True, False)]
    return [
        1e6 * sum(usage["cpu_user_s"] + usage["cpu_system_s"] for usage in usages) / run["reads"]["acknowledged"]
        for usages in (*nodes, [run["harness"]])
    ]


def cpu_table(redis: Report) -> str:
    rows = []
    for clients, in_flight in ((64, 1), (16, 64)):
        for store in ("quorate", "redis"):
            runs = [cpu_us(run) for run in runs_at(redis, store, "reads", clients, in_flight)]
            cells = [f"{median(times):.1f} µs" if any(times) else "none" for times in zip(*runs, strict=True)]
            rows.append([f"{STORES[store]} at {clients} × {in_flight}", *cells])
    return markdown.table(["CPU time per read", "leader", "followers", "load generator"], rows)


def single_write_disk(redis: Report) -> str:
    leaders = [node for run in runs_at(redis, "quorate", "writes", 1, 1) for node in run["nodes"] if node["leader"]]
    return f"{median(node['disk_bytes_per_write'] for node in leaders) / 1024:.1f} KiB"


def ratio(figures: Section, figure: str) -> str:
    text, standing = without_brackets(figures[figure][RATIO]), figures[figure][STANDING]
    cell = markdown.bold_if(is_loss(figure, number(text)), text)
    return f"{cell} ?" if standing == "unclear" else cell


def redis_rows(redis: Report) -> Iterator[list[str]]:
    """The rows of the harness's summary, each with the ratios of p99 and disk at its load."""
    summary = redis.rows()
    for load, figures in loads(redis):
        tail = disk = "–"
        if "writes/s" in figures:
            tail, disk = ratio(figures, "write p99"), ratio(figures, "disk/write")
        elif "reads/s" in figures:
            tail = ratio(figures, "read p99")
        for figure in figures:
            if row := summary.get(name := f"{figure} at {load}"):
                yield [name, row["Quorate"], row["Redis"], ratio(figures, figure), tail, disk]


def redis_table(redis: Report) -> str:
    return markdown.table(["load", "Quorate", "Redis", "ratio", "ratio of p99", "ratio of disk"], redis_rows(redis))


def with_version(versus: Report, store: str) -> str:
    if store in OWN:
        return f"{STORES[store]} {versus.data['environment']['version']}"
    return versus.find(rf"^- ({STORES[store]} \S+):")[1]


def steal(versus: Report, store: str) -> str:
    """What follows a store's p99, if the CPU steal in its runs can explain it."""
    share = median(run["machine"]["steal_share"] for run in runs_of(versus, store))
    return f" ({100 * share:.1f} % steal)" if share > STEAL_SHARE_MAX else ""


def cell(versus: Report, store: str, figure: str) -> str:
    """A figure of Quorate or its proxy is bold if it loses to any other store."""
    rows = versus.rows()
    text = without_brackets(rows[store][figure])
    others = (number(rows[other][figure]) for other in STORES if other not in OWN)
    loses = store in OWN and any(is_loss(figure, number(text) / other) for other in others)
    return markdown.bold_if(loses, text) + (steal(versus, store) if figure == "p99" else "")


def table(reports: Mapping[str, Report]) -> str:
    columns = [
        ("volumes: writes/s", "volumes", "writes/s"),
        ("median", "volumes", "median write"),
        ("p99", "volumes", "p99"),
        ("median with one client", "volumes-single", "median write"),
        ("fast disk: writes/s", "versus", "writes/s"),
        ("median", "versus", "median write"),
        ("p99", "versus", "p99"),
    ]
    rows = [
        [with_version(reports["volumes"], store), *(cell(reports[name], store, figure) for _, name, figure in columns)]
        for store in STORES
    ]
    return markdown.table(["store", *(head for head, _, _ in columns)], rows)


def legend(reports: Mapping[str, Report]) -> str:
    """Explains the marks that the table has."""
    text = table(reports)
    bold = f"A figure of Quorate or its proxy is bold if it is over {100 * MARGIN:.0f} % worse than another store's."
    if "steal" in text:
        stolen = "*Steal* is CPU time that the host of the virtual machine took away, which can explain that p99."
    else:
        stolen = f"CPU steal was below {100 * STEAL_SHARE_MAX:.0f} %, too little to explain a p99."
    return f"{bold} {stolen}" if "**" in text else stolen


def tails(reports: Mapping[str, Report]) -> str:
    """The tail latencies on volumes that the table lacks, where another store beats Quorate."""
    sentences = []
    for name, clients, tail in (("volumes-single", "one client", "p99"), ("volumes", "32 clients", "p99.9")):
        # A report leaves out a percentile for which a store had too few calls.
        times = {store: reports[name].figures(store).get(f"write {tail}") for store in STORES if store != "proxy"}
        known = {store: time for store, time in times.items() if time}
        _, best = min((number(time), store) for store, time in known.items())
        if is_loss(tail, number(known["quorate"]) / number(known[best])):
            own, other = (markdown.rounded(known[store]) for store in ("quorate", best))
            sentences.append(f"With {clients}, its {tail} is {own}, and {STORES[best]}'s is {other}.")
    return " ".join(["Quorate does not have the shortest tail on the volumes.", *sentences]) if sentences else ""


def redis_guarantee(versus: Report) -> str:
    """This guarantee depends on the version that is installed."""
    return versus.find(r"^- Redis \S+: An (.*)")[1]
