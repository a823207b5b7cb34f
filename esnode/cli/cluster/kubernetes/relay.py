"""`esnode cluster kubernetes relay`: the node's end of a remote `--socket`."""

import sys

import click

from cluster.base.structs import replace
from esnode.cli.shared.context import agent_locator
from esnode.connection.relay_server import serve


@click.command()
@click.pass_context
def relay(ctx: click.Context) -> None:
    """Pass an operator's requests to the agent on this node.

    `--socket kubernetes://NAMESPACE` and `--socket ssh://HOST` run this command on the node. Each
    input line is a request as JSON, and each output line is a result. Keys never pass through it.

    \b
    esnode cluster kubernetes relay
    """
    find = agent_locator(ctx).local_control
    selector = "--socket ssh://HOST/SOCKET"
    serve(sys.stdin.buffer, sys.stdout.buffer, lambda path: replace(find(path), selector=selector))
