"""Command groups that import a command only when it runs, to keep start-up fast."""

import importlib
from collections.abc import Mapping
from typing import Any

import click

from esnode.cli.shared.groups import SHOWS_ALL, CommandGroup
from esnode.cli.shared.linux_only import guard_command
from esnode.cli.shared.params import add_output_option, fold_name_parameters


class LazyCommands(CommandGroup):
    """A group whose `places` map command names to ``module:attribute``.

    Only `help --all` lists the `advanced` and the `replaced` commands.

    `summaries` holds each command's line in the help, so that the help needs no import. `sections`
    groups the commands under headings. `unlisted` commands work, but never appear.
    """

    def __init__(
        self,
        *arguments: Any,
        places: Mapping[str, str],
        summaries: Mapping[str, str],
        unlisted: tuple[str, ...] = (),
        sections: Mapping[str, tuple[str, ...]] | None = None,
        advanced: tuple[str, ...] = (),
        **options: Any,
    ) -> None:
        super().__init__(*arguments, **options)
        self._places = places
        self._summaries = summaries
        self._unlisted = unlisted
        self._sections = sections or {}
        self._advanced = advanced

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the commands in declaration order."""
        return [name for name in self._places if name not in self._unlisted]

    def _load(self, ctx: click.Context, name: str) -> click.Command | None:
        place = self._places.get(name)
        if place is None:
            return None
        module, _, attribute = place.partition(":")
        command: click.Command = getattr(importlib.import_module(module), attribute)
        guard_command(place, command)
        fold_name_parameters(command)
        add_output_option(command)
        if ctx.resilient_parsing:  # shell completion
            from esnode.cli.shared.completion import attach_completers

            attach_completers(command)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing them."""
        is_all = ctx.meta.get(SHOWS_ALL)
        omitted = set(self.replaced)
        if not is_all:
            omitted.update(self._advanced)
        names = [name for name in self.list_commands(ctx) if name not in omitted]
        width = max(map(len, names), default=0)
        in_sections = {name for section in self._sections.values() for name in section}
        rest = [name for name in names if name not in in_sections]
        rest_title = "Other commands" if self._sections else "Commands"
        for title, section in (*self._sections.items(), (rest_title, rest)):
            rows = [(name.ljust(width), self._summaries[name]) for name in section if name in names]
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)
        if is_all and self.replaced:
            with formatter.section("Second names"):
                formatter.write_dl([(old, f"Use `{new}`.") for old, new in self.replaced.items()])
        elif omitted:
            formatter.write_paragraph()
            formatter.write_text(f"`{ctx.command_path} help --all` lists every command.")
