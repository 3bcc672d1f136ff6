"""Tables and lists in Markdown."""

from collections.abc import Iterable, Sequence


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """The first column and the columns of words are aligned left, and figures right."""
    rule = [":--" if head in (heads[0], "after the fault", "command") else "--:" for head in heads]
    return "\n".join(f"|{'|'.join(row)}|" for row in (heads, rule, *rows))


def bold_if(condition: bool, text: str) -> str:
    return f"**{text}**" if condition else text


def listed(items: Iterable[str]) -> str:
    *others, last = items
    return f"{', '.join(others)} and {last}" if others else last
