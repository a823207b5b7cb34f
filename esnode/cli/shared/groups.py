"""Conventions of every command group: `help`, aliases, and suggestions for typos."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.shared.text import echo

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

SAFE_TO_SUGGEST = frozenset({
    "audit", "budget", "cluster", "completion", "config", "control", "demo", "diagnostics",
    "events", "explain", "gate", "help", "history", "issuer", "job", "jobs", "lint", "list", "log",
    "logs", "margin", "metrics", "migrations", "operator", "plan", "power", "profiles",
    "show", "show-certificate", "simulated", "slot", "status", "tail", "verify",
    "version", "where", "why", "xid",
    "diff", "efficiency", "policy", "schema",
    "agent", "capacity", "init", "invite", "submit", "gpus", "nodes", "racks", "wait", "exec",
})  # fmt: skip
"""Commands that cannot disrupt running work. A new command is not suggested until listed here."""
SHOWS_ALL = "esnode.help_all"
"""Key in the click context's `meta`: whether the help lists every command."""
_WORDS = "esnode.words"
"""Key in the click context's `meta`: the words of the whole command line."""
_TYPO_RATIO = 0.8
"""An unknown word that is at least this similar to a command's name is taken for a typo."""


def _accept_short_help(command: click.Command) -> None:
    """Declare `-h` on the command itself, instead of inheriting it from the root's context.

    Click caches the help option of a command's first context, which may have no parent.
    """
    command.context_settings.setdefault("help_option_names", ["-h", "--help"])


class CommandGroup(click.Group):
    """A group with `help`, unlisted aliases, and `hints` for commands known from other tools."""

    def __init__(
        self,
        *arguments: Any,
        aliases: Mapping[str, str] | None = None,
        hints: Mapping[str, str] | None = None,
        replaced: Mapping[str, str] | None = None,
        **options: Any,
    ) -> None:
        super().__init__(*arguments, **options)
        _accept_short_help(self)
        self._aliases = {"ls": "list", **(aliases or {})}
        self._hints = hints or {}
        self.replaced = replaced or {}
        """Second names, which are not advertised, each with the command that the manual uses."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Remember the whole command line for `invoke`."""
        ctx.meta.setdefault(_WORDS, tuple(args))
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. A usage error names the right command for a habit from other tools."""
        try:
            return super().invoke(ctx)
        except click.UsageError as error:
            if ctx.parent is not None:
                raise
            from esnode.cli.shared.guesses import with_advice

            raise with_advice(error, ctx.meta.get(_WORDS, ())) from None

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Look up a command by name or alias."""
        name = self._aliases.get(cmd_name, cmd_name)
        command = help_command if name == "help" else self._load(ctx, name)
        if command is not None:
            _accept_short_help(command)
        return command

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Offer no replaced command."""
        items = super().shell_complete(ctx, incomplete)
        return [item for item in items if item.value not in self.replaced]

    def _load(self, ctx: click.Context, name: str) -> click.Command | None:
        """Return the command with this exact name. `LazyCommands` imports it instead."""
        return self.commands.get(name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Replace click's suggestions, which can name a disruptive command."""
        if not ctx.resilient_parsing:
            self.require_command(ctx, args[0], args[1:])
        return super().resolve_command(ctx, args)

    def require_command(
        self, ctx: click.Context, name: str, rest: Sequence[str] = ()
    ) -> click.Command:
        """Return a command, or raise a usage error with a safe suggestion."""
        if command := self.get_command(ctx, name):
            return command
        import difflib

        from esnode.cli.shared.command_search import related_commands

        advertised = [known for known in self.list_commands(ctx) if known not in self.replaced]
        closest = difflib.get_close_matches(name, advertised, n=1)
        hint = f"`{ctx.command_path} --help` lists the commands"
        if closest and closest[0] in SAFE_TO_SUGGEST:
            hint = f"did you mean {closest[0]}?"
        is_typo = bool(difflib.get_close_matches(name, advertised, cutoff=_TYPO_RATIO))
        if related := related_commands(ctx, (name, *rest), only_names=is_typo):
            heading = f"{hint} See also:" if is_typo and "?" in hint else "see:"
            hint = "\n  ".join((heading, *related))
        raise click.UsageError(f"no command {name!r}; {self._hints.get(name, hint)}", ctx)


@click.command("help")
@click.argument("names", nargs=-1, metavar="[COMMAND]...")
@click.option(
    "--all", "-a", "is_all", is_flag=True, help="Also list rarely used commands and second names."
)
@click.pass_context
def help_command(ctx: click.Context, names: tuple[str, ...], is_all: bool = False) -> None:
    """Show the help of a command.

    \b
      esnode help job submit
      esnode help --all cluster
    """
    ctx.meta[SHOWS_ALL] = is_all
    target = ctx.parent or ctx
    for name in names:
        if not isinstance(target.command, CommandGroup):
            break
        command = target.command.require_command(target, name)
        target = click.Context(command, info_name=name, parent=target)
    echo(target.get_help())
