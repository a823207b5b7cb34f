"""The `--html FILE` option of reports."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click

from esnode.base.clock import unix_seconds
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import note

if TYPE_CHECKING:
    from esnode.views.text.html_page import Page


def _remember(ctx: click.Context, option: click.Parameter, path: Path | None) -> None:
    """Check the path before the command does its work, and store it for `write_html`."""
    if path is not None and not ctx.resilient_parsing:
        if not path.parent.is_dir():
            fail(f"--html {path}: the directory {path.parent} does not exist", code=EXIT_USAGE)
        if path.is_file() and _holds_other_data(path):
            fail(f"--html {path}: this file is not a web page; name another", code=EXIT_USAGE)
    ctx.meta[__name__] = path


def _holds_other_data(path: Path) -> bool:
    """Whether a file has content that is not HTML, such as a recording that was named by
    mistake.
    """
    try:
        with path.open("rb") as file:
            start = file.read(64).lstrip()
    except OSError:
        return False  # the write reports it
    return bool(start) and not start.startswith(b"<")


with_html = click.option(
    "--html",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    metavar="FILE",
    expose_value=False,
    callback=_remember,
    help="Also write a self-contained page with charts.",
)


def write_html(ctx: click.Context, build: Callable[[], Page]) -> None:
    """Build and write the page, if `--html` was given."""
    if (path := ctx.meta.get(__name__)) is None:
        return
    text = build().render(unix_seconds())
    try:
        path.write_text(text, encoding="utf-8", errors="replace")
    except OSError as error:
        fail(f"--html {path}: {error.strerror}", code=EXIT_USAGE)
    note(f"wrote {path}")
