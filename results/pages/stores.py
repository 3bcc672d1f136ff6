"""Quorate beside Redis at many loads, and beside all other stores at one."""

from collections.abc import Iterator

from . import markdown
from .report import Report, ReportError, Row, Section, number, without_brackets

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


def is_loss(figure: str, ratio: float) -> bool:
    """Whether Quorate ÷ another store is to Quorate's disadvantage by more than the margin."""
    return ratio < 1 - MARGIN if figure.endswith("/s") else ratio > 1 + MARGIN


def loads(redis: Report) -> Iterator[tuple[str, Section]]:
    """The figures of each load, by a name such as `16 × 64`."""
    for title, figures in redis.table("^#### Summary in full").items():
        yield title.partition(", for ")[0].split(" at ")[-1].removeprefix("one server with "), figures


def speed(redis: Report, figure: str) -> str:
    """Such as `1.0 to 2.6 times as fast`, over all loads at which the harness judges the figure."""
    rows = [figures[figure] for _, figures in loads(redis) if figure in figures and figures[figure][STANDING] != "–"]
    if not (ratios := [number(row[RATIO]) for row in rows]):
        raise ReportError(f"the report '{redis.name}' judges '{figure}' at no load")
    return f"{min(ratios):.1f} to {max(ratios):.1f} times as fast"


def disk(redis: Report) -> list[Row]:
    return [figures["disk/write"] for _, figures in loads(redis) if "disk/write" in figures]


def redis_verdict(redis: Report) -> str:
    verdict = (
        f"Quorate writes {speed(redis, 'writes/s')}, depending on the load. "
        f"It reads {speed(redis, 'reads/s')} as a single Redis."
    )
    most = max((number(row[RATIO]) for row in disk(redis)), default=1.0)
    return verdict + (f" It writes up to {most:.1f} times as much to disk." if is_loss("disk/write", most) else "")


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


def table(versus: Report) -> str:
    """A figure of Quorate or its proxy is bold if it loses to any other store."""
    figures, rows = ("writes/s", "median write", "p99"), versus.rows()

    def cell(store: str, figure: str) -> str:
        text = without_brackets(rows[store][figure])
        others = (number(rows[other][figure]) for other in STORES if other not in OWN)
        return markdown.bold_if(store in OWN and any(is_loss(figure, number(text) / other) for other in others), text)

    def name(store: str) -> str:
        return STORES[store] if store in OWN else versus.find(rf"^- ({STORES[store]} \S+):")[1]

    lines = [[name(store), *(cell(store, figure) for figure in figures)] for store in STORES]
    return markdown.table(["store", *figures], lines)


def redis_guarantee(versus: Report) -> str:
    """This guarantee depends on the version that is installed."""
    return versus.find(r"^- Redis \S+: An (.*)")[1]
