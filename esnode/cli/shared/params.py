"""Parameter types and conventions that apply to every command."""

from collections.abc import Callable
from typing import Any

import click

from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.names import fold_currency, fold_name
from esnode.base.inputs.quantities import parse_bytes, parse_seconds

_OUTPUT = "esnode.output"
"""Key in the click context's `meta`: the value of `-o`."""
_NAME_PARAMETERS = frozenset(
    {"node", "nodes", "rack", "racks", "rack_id", "currency", "cluster_name", "name_prefix"}
    | {"job", "jobs"}
)


def fold_name_parameters(command: click.Command) -> None:
    """Make every node, rack, cluster and job parameter of a command case-insensitive.

    Parameters are recognized by name or metavar, so new commands are covered automatically.
    """
    for param in command.params:
        is_name = param.name in _NAME_PARAMETERS or param.metavar in ("NODE", "RACK")
        if is_name and param.callback is None:
            param.callback = folded
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            fold_name_parameters(subcommand)


def folded(ctx: click.Context, param: click.Parameter, value: Any) -> Any:
    """Click callback that folds one name or several."""
    if isinstance(value, tuple):
        return tuple(folded(ctx, param, item) for item in value)
    if not isinstance(value, str):
        return value
    return fold_currency(value) if ":" in value else fold_name(value)


def add_output_option(command: click.Command) -> None:
    """Add `-o json` to a command and its subcommands, wherever `--json` exists. Idempotent.

    A command with `--wide` also gets `-o wide`.
    """
    flag = next((param for param in command.params if "--json" in param.opts), None)
    if flag is not None and flag.callback is not _wants_json:
        flag.callback = _wants_json
        formats = ["text", "json"]
        if wide := next((param for param in command.params if "--wide" in param.opts), None):
            wide.callback = lambda ctx, _, has_flag: has_flag or ctx.meta.get(_OUTPUT) == "wide"
            formats.append("wide")
        option = click.Option(
            ["-o", "--output"],
            type=click.Choice(formats, case_sensitive=False),
            is_eager=True,  # must be stored before the callback of --json runs
            expose_value=False,
            callback=lambda ctx, _, value: ctx.meta.update({_OUTPUT: value} if value else {}),
            help="Output format.",
            # Beside `--log`, Slurm's users would take it for the job's output file.
            hidden=any("--log" in param.opts for param in command.params),
        )
        command.params.insert(command.params.index(flag) + 1, option)
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            add_output_option(subcommand)


def _wants_json(ctx: click.Context, param: click.Parameter, has_flag: bool) -> bool:
    """Return the value of --json, which `-o json` also sets."""
    output = ctx.meta.get(_OUTPUT)
    if has_flag and output not in (None, "json"):
        raise click.UsageError(f"pass either --json or --output {output}", ctx)
    return has_flag or output == "json"


def _click_type(parse: Callable[[object], float]) -> Callable[[object], float]:
    """Turn a parser that raises `BadValue` into a click parameter type."""

    def convert(value: object) -> float:
        try:
            return parse(value)
        except BadValue as error:
            raise click.BadParameter(f"{shortened(str(value))!r} {error}") from None

    return convert


SIZE = _click_type(parse_bytes)
SECONDS = _click_type(lambda value: parse_seconds(value, bare_unit="s"))
