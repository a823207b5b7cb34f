"""How figures and tables look on a terminal. Unknown is ``-``, never 0."""

import re
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click

UNKNOWN = "-"
_COLOR = re.compile(r"(\x1b\[[0-9;]*m)")


def number(value: object, unit: str = "", digits: int = 0) -> str:
    """A figure with its unit."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        return UNKNOWN
    return f"{value:,.{digits}f}{unit}"


def size(value: object) -> str:
    """Bytes in the largest binary unit that leaves a figure above 1."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        return UNKNOWN
    amount = float(value)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if abs(amount) < 1024 or unit == "TiB":
            break
        amount /= 1024
    return f"{amount:.0f} {unit}" if unit == "B" or amount >= 100 else f"{amount:.1f} {unit}"


def duration(value: object) -> str:
    """Seconds as people say them."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        return UNKNOWN
    seconds = int(value)
    days, rest = divmod(seconds, 86400)
    hours, rest = divmod(rest, 3600)
    minutes, seconds = divmod(rest, 60)
    if days:
        return f"{days} d {hours} h"
    if hours:
        return f"{hours} h {minutes} min"
    return f"{minutes} min {seconds} s" if minutes else f"{seconds} s"


def table(
    header: Sequence[str],
    rows: Sequence[Sequence[str]],
    right: Sequence[int] = (),
    widest: Mapping[int, int] | None = None,
) -> str:
    """Aligned columns; those in `right` are aligned to the right.

    A cell that is longer than `widest` has for its column sticks out, instead of moving all others.
    """
    rows = [[one_line(cell) for cell in row] for row in rows]
    widths = []
    for i, name in enumerate(header):
        most = (widest or {}).get(i, sys.maxsize)
        widths.append(max(len(name), *(len(row[i]) for row in rows if len(row[i]) <= most), 0))
    lines = []
    for row in (header, *rows):
        cells = [
            cell.rjust(width) if i in right else cell.ljust(width)
            for i, (cell, width) in enumerate(zip(row, widths, strict=True))
        ]
        lines.append("  ".join(cells).rstrip())
    return "\n".join(lines)


def wrapped(text: str, width: int, indent: int = 4) -> str:
    """The text with lines of at most `width` columns, broken between words; colours take none."""
    return "\n".join(part for line in text.split("\n") for part in _broken(line, width, indent))


def _broken(line: str, width: int, indent: int) -> Iterator[str]:
    if len(click.unstyle(line)) <= width:
        yield line
        return
    words = line.lstrip(" ").split(" ")
    part = " " * (len(line) - len(line.lstrip(" "))) + words[0]
    for word in words[1:]:
        if len(click.unstyle(f"{part} {word}")) <= width:
            part = f"{part} {word}"
        else:
            yield part.rstrip()
            part = " " * indent + word
    yield part


def at_width(text: str, width: int | None, indent: int = 4) -> str:
    """The text on a screen of so many columns; as it is where nobody counts them (None)."""
    return text if width is None else wrapped(text, max(40, width), indent)


def terminal_width() -> int | None:
    """How many columns there are; None where no terminal is."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def fitted(text: str, indent: int = 4) -> str:
    """The text as wide as the terminal it goes to; as it is where it goes to a file or a pipe."""
    return at_width(text, terminal_width(), indent)


def printable(text: str) -> str:
    """A text that cannot steer a terminal: what others wrote may stand in it."""
    return "".join(one if one.isprintable() or one == "\n" else "?" for one in text)


def one_line(text: str) -> str:
    """The same in one line, for a place in a table or a sentence."""
    return "".join(one if one.isprintable() else "?" for one in text)


def readable(document: Any) -> Any:
    """A document of JSON whose texts are each one line that cannot steer a terminal."""
    if isinstance(document, str):
        return one_line(document)
    if isinstance(document, Mapping):
        return {readable(name): readable(value) for name, value in document.items()}
    if isinstance(document, list | tuple):
        return [readable(one) for one in document]
    return document


def say(text: str = "", *, err: bool = False, nl: bool = True) -> None:
    """Print what may hold the words of others: names, commands, reasons."""
    click.echo(printable(text), err=err, nl=nl)


def say_painted(screen: str) -> None:
    """Print a screen with colours of ours; words of others have to be `readable` before that."""
    parts = _COLOR.split(screen)
    click.echo("".join(one if i % 2 else printable(one) for i, one in enumerate(parts)))


def say_over(line: str) -> None:
    """Put a line of progress in the place of the one before, on a terminal."""
    click.echo(f"\r{printable(line)}\x1b[K", err=True, nl=False)


def say_afresh(screen: str) -> None:
    """Print a screen on a terminal in the place of all that is there."""
    click.echo(f"\x1b[H\x1b[2J{printable(screen)}")


def pass_on(document: str) -> None:
    """Print a document as it is for whoever reads it; a terminal gets what cannot steer it."""
    click.echo(printable(document) if sys.stdout.isatty() else document, nl=False)
