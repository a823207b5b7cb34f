"""Shell completion.

Parameters are recognized by name (`job`, `node`) or metavar (NODE, FILE, DIR), so commands need no
completion code.
"""

import contextlib
import io
from typing import Any

import click
from click.shell_completion import CompletionItem

from esnode.cli.shared.text import echo_document
from esnode.model.routes.cluster import CLUSTER_STATUS

VARIABLE = "_ESNODE_COMPLETE"
"""Set by the completion script."""
ANSWER_SECONDS = 0.5
"""Request timeout during completion."""
_JOBS_PER_NODE_MAX = 200
"""The unfinished and the newest jobs. More letters reach the others."""


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print the shell completion script.

    \b
    bash   eval "$(esnode completion bash)"        in ~/.bashrc
    zsh    eval "$(esnode completion zsh)"         in ~/.zshrc
    fish   esnode completion fish > ~/.config/fish/completions/esnode.fish
    """
    from click.shell_completion import get_completion_class

    from esnode.cli import cli

    completion_class = get_completion_class(shell)
    assert completion_class is not None
    echo_document(completion_class(cli, {}, "esnode", VARIABLE).source() + "\n")


class NameCompleter(click.types.StringParamType):
    """A string parameter that completes to the names of jobs, nodes or racks."""

    def __init__(self, what: str, *more: str) -> None:
        self._kinds = (what, *more)

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """Return the matching names; silently return none if the agent does not respond."""
        from esnode.client import AgentRefused, AgentUnreachable

        known: set[str] = set()
        for kind in self._kinds:
            with (
                contextlib.suppress(
                    SystemExit, AgentRefused, AgentUnreachable, KeyError, TypeError
                ),
                contextlib.redirect_stderr(io.StringIO()),
            ):
                known |= _ask(ctx, kind, incomplete)
        return [
            CompletionItem(name)
            for name in sorted(known)
            if name.startswith(incomplete) and name.isprintable()
        ]


class _SettingCompleter(click.types.StringParamType):
    """A string parameter that completes to the keys of settings."""

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """Return the matching keys that have an effect."""
        from esnode.config import KEYS

        names = (key.name for key in KEYS.values() if not key.is_dormant)
        return [CompletionItem(name) for name in sorted(names) if name.startswith(incomplete)]


# The annotation is quoted, because `ParamType` takes no argument before click 8.4.
TYPES: dict[str, click.ParamType[Any]] = {
    **dict.fromkeys(("rack", "racks", "rack_id"), NameCompleter("racks")),
    **dict.fromkeys(("assignment", "setting"), _SettingCompleter()),
    "job": NameCompleter("jobs"),
    "jobs": NameCompleter("jobs"),
    "node": NameCompleter("nodes"),
}
"""By argument name."""
METAVAR_TYPES = {
    "NODE": NameCompleter("nodes"),
    "FILE": click.Path(),
    "DIR": click.Path(file_okay=False),
}
"""By metavar."""


def attach_completers(command: click.Command) -> None:
    """Attach completers to a command's parameters, and to those of a group's commands."""
    for subcommand in getattr(command, "commands", {}).values():
        attach_completers(subcommand)
    for param in command.params:
        if isinstance(param, click.Argument) and param.name in TYPES:
            param.type = TYPES[param.name]
        elif (command.name, param.name) == ("why", "what"):
            param.type = NameCompleter("jobs", "nodes", "racks")
        elif param.type is click.STRING:
            param.type = METAVAR_TYPES.get((param.metavar or "").strip("[.]"), param.type)


def _ask(ctx: click.Context, what: str, start: str) -> set[str]:
    """Return the names of the nodes, the racks, or the jobs that have this start."""
    from esnode.cli.shared.context import remember_options
    from esnode.cli.shared.options import control_endpoint, query_endpoint
    from esnode.client.routes import fetch

    root = ctx.find_root()
    remember_options(root, root.params)  # the root callback does not run during completion
    if what == "jobs":
        from esnode.jobs.model.job_query import JobQuery
        from esnode.sdk.jobs.found_jobs import find_jobs

        query = JobQuery(words=f"{start[:63]}*", ended=True, limit=_JOBS_PER_NODE_MAX)
        found = find_jobs(control_endpoint(ctx), query, timeout_seconds=ANSWER_SECONDS)
        return {job["name"] for job in found["jobs"]} | {job["name"] for job in found["held"]}
    cluster = fetch(query_endpoint(ctx), CLUSTER_STATUS, timeout_seconds=ANSWER_SECONDS)
    if what == "racks":
        return {str(rack["id"]) for rack in cluster["racks"]}
    return {str(node["name"]) for node in cluster["nodes"]}
