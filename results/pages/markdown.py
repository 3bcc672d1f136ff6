"""Tables, lists and rounded figures in Markdown."""

import re
from collections.abc import Iterable, Sequence
from decimal import ROUND_HALF_UP, Context
from pathlib import Path

from .report import ReportError

NUMBER = r"\d+(?:[,.]\d+)*"
# Runs differ by too much for a third digit to mean anything.
PRECISION = Context(prec=2, rounding=ROUND_HALF_UP)


def rounded(text: str) -> str:
    """Rounds each number in the text to two significant digits."""
    return re.sub(NUMBER, lambda found: f"{PRECISION.create_decimal(found[0].replace(',', '')):,f}", text)


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """The first column and the columns of words are aligned left. Figures are rounded, and aligned right."""
    words = [head in (heads[0], "after the fault", "command") for head in heads]
    rule = [":--" if is_words else "--:" for is_words in words]
    body = [[cell if is_words else rounded(cell) for cell, is_words in zip(row, words, strict=True)] for row in rows]
    return "\n".join(f"|{'|'.join(row)}|" for row in (heads, rule, *body))


def filled(page: Path, **parts: str) -> str:
    """The text of the page, with each part between <!--NAME--> and <!--/NAME-->."""
    text = page.read_text(encoding="utf-8")
    for name, part in parts.items():
        before, begin, rest = text.partition(f"<!--{name}-->")
        _, end, after = rest.partition(f"<!--/{name}-->")
        if not end:
            raise ReportError(f"{page} lacks the marks <!--{name}--> and <!--/{name}-->")
        text = f"{before}{begin}\n\n{part}\n\n{end}{after}"
    return text


def bold_if(condition: bool, text: str) -> str:
    return f"**{text}**" if condition else text


def listed(items: Iterable[str]) -> str:
    *others, last = items
    return f"{', '.join(others)} and {last}" if others else last
