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
RATIO, STANDING = "paired ratio (range)", "Quorate is"


def is_loss(figure: str, ratio: float) -> bool:
    """Whether Quorate ÷ another store is to Quorate's disadvantage."""
    return ratio < 1 if figure.endswith("/s") else ratio > 1


def loads(redis: Report) -> Iterator[tuple[str, Section]]:
    """The figures of each load, by a name such as `16 × 64`."""
    for title, figures in redis.table("^#### Summary in full").items():
        yield title.partition(", for ")[0].split(" at ")[-1].removeprefix("one server with "), figures


def results(redis: Report, figure: str) -> list[Row]:
    """A figure at each load at which the harness judges it."""
    return [figures[figure] for _, figures in loads(redis) if figure in figures and figures[figure][STANDING] != "–"]


def span(rows: list[Row]) -> str:
    ratios = sorted((without_brackets(row[RATIO]) for row in rows), key=number)
    return f"{ratios[0]} ×" if ratios[0] == ratios[-1] else f"{ratios[0]}–{ratios[-1]} ×"


def speed(redis: Report, figure: str) -> str:
    """Such as `faster (1.39–2.35 × the rate)`, with the number of loads if they do not all agree."""
    words = {"ahead": "faster", "equal": "as fast", "unclear": "neither clearly faster nor slower", "behind": "slower"}
    rows, phrases = results(redis, figure), []
    if not rows:
        raise ReportError(f"the report '{redis.name}' judges '{figure}' at no load")
    for standing, word in words.items():
        if agreeing := [row for row in rows if row[STANDING] == standing]:
            share = "" if agreeing == rows else f" at {len(agreeing)} of {len(rows)} loads"
            phrases.append(f"{word}{share} ({span(agreeing)} the rate)")
    return markdown.listed(phrases)


def disk_losses(redis: Report) -> list[Row]:
    return [row for row in results(redis, "disk/write") if row[STANDING] == "behind"]


def redis_verdict(redis: Report) -> str:
    clauses = [f"writes {speed(redis, 'writes/s')}", f"reads {speed(redis, 'reads/s')}"]
    if losses := disk_losses(redis):
        share = f"{len(losses)} of {len(results(redis, 'disk/write'))} loads"
        clauses.append(f"sends more bytes to disk at {share} ({span(losses)})")
    return f"{', '.join(clauses[:-1])}, and {clauses[-1]}"


def ratio(figures: Section, figure: str) -> str:
    text, standing = without_brackets(figures[figure][RATIO]), figures[figure][STANDING]
    cell = markdown.bold_if(standing != "equal" and is_loss(figure, number(text)), text)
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
    """A figure of another maker's store is bold if Quorate's is worse."""
    figures, rows = ("writes/s", "median write", "write p99"), versus.rows()

    def cell(store: str, figure: str) -> str:
        text = without_brackets(rows[store][figure])
        loses = store not in OWN and is_loss(figure, number(rows["quorate"][figure]) / number(text))
        return markdown.bold_if(loses, text)

    def name(store: str) -> str:
        return STORES[store] if store in OWN else versus.find(rf"^- ({STORES[store]} \S+):")[1]

    lines = [[name(store), *(cell(store, figure) for figure in figures)] for store in STORES]
    return markdown.table(["store", *figures], lines)


def redis_guarantee(versus: Report) -> str:
    """This guarantee depends on the version that is installed."""
    return versus.find(r"^- Redis \S+: An (.*)")[1]
