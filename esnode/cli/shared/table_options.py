"""The options of node and rack tables, which a command declares without loading the tables."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import click

from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.views.text.cluster_text import Units
from esnode.views.text.tables.filter import BadExpression


def with_table_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options that select rows and columns."""
    for option in reversed(
        (
            click.option("--wide", "is_wide", is_flag=True, help="Show all columns."),
            click.option("--columns", metavar="A,B", help="Show these columns, in this order."),
            click.option(
                "--sort",
                "--sort-by",
                metavar="COLUMN",
                help="Sort by COLUMN; -COLUMN for descending.",
            ),
            click.option(
                "--filter", "expression", metavar="EXPR", help="Filter rows, e.g. 'state!=alive'."
            ),
            click.option("--no-header", "--no-headers", is_flag=True, help="Omit the header line."),
            click.option(
                "--units",
                type=click.Choice([unit.value for unit in Units]),
                default=Units.AUTO.value,
                help="Unit of power values; auto shows three significant digits.",
            ),
        )
    ):
        command = option(command)
    return command


@contextmanager
def usage_errors() -> Iterator[None]:
    """Report an invalid expression as a usage error."""
    try:
        yield
    except BadExpression as error:
        fail(str(error), code=EXIT_USAGE)
