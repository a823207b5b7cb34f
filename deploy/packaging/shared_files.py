"""Writes the man page and the completion scripts of the installed esnode: shared_files.py DIR."""

import gzip
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click

from esnode import __version__
from esnode.cli import cli
from esnode.cli.shared.groups import SHOWS_ALL

COMPLETIONS = {
    "bash": "bash-completion/completions/esnode",
    "zsh": "zsh/site-functions/_esnode",
    "fish": "fish/vendor_completions.d/esnode.fish",
}
HEAD = f""".TH ESNODE 1 "" "esnode {__version__}" "User Commands"
.SH NAME
esnode \\- telemetry, power budgets and job scheduling for GPU nodes
.SH DESCRIPTION"""
FILES = """.SH FILES
.TP
/etc/esnode/esnode.toml
The agent's configuration.
.TP
/var/lib/esnode
The agent's state.
.TP
~/.config/esnode
The operator's keys and settings."""


def _verbatim(text: str) -> str:
    escaped = text.replace("\\", "\\e").replace("-", "\\-").replace("`", "\\(ga")
    escaped = "".join(c if c.isascii() else f"\\[u{ord(c):04X}]" for c in escaped)
    return "\n".join([".nf", *(f"\\&{line}" for line in escaped.splitlines()), ".fi"])


def _subcommands(ctx: click.Context) -> Iterator[str]:
    group = ctx.command
    if not isinstance(group, click.Group):
        return
    for name in group.list_commands(ctx):
        command = group.get_command(ctx, name)
        if command and not command.hidden and name not in getattr(group, "replaced", ()):
            inner = click.Context(command, ctx, name)
            yield f'.SS "{inner.command_path}"\n{_verbatim(inner.get_help())}'
            yield from _subcommands(inner)


def man_page() -> str:
    """Return the help of every command as one page."""
    ctx = click.Context(cli, info_name="esnode", terminal_width=72)
    ctx.meta[SHOWS_ALL] = True
    return "\n".join(
        [HEAD, _verbatim(ctx.get_help()), ".SH COMMANDS", *_subcommands(ctx), FILES, ""]
    )


def main(folder: Path) -> None:
    """Write the files, in the layout of /usr/share."""
    files = {"man/man1/esnode.1.gz": gzip.compress(man_page().encode(), mtime=0)}
    for shell, path in COMPLETIONS.items():
        files[path] = subprocess.check_output(
            [sys.executable, "-I", "-m", "esnode", "completion", shell]
        )
    for path, content in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(content)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
