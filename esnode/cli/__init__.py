"""The `esnode` command line. Commands are imported on first use."""

import atexit
import errno
import gc
import io
import os
import sys
from typing import Any

import click

from cluster.base import system
from esnode import __version__
from esnode.base.optional_imports import block_optional_imports
from esnode.cli.shared.context import EXIT_DEGRADED, add_config_options, remember_options
from esnode.cli.shared.groups import SHOWS_ALL
from esnode.cli.shared.lazy import LazyCommands
from esnode.cli.shared.text import echo

_ALLOCATIONS_PER_COLLECTION = 100_000
"""At the default of 700, collections take a tenth of the time of imports. A short command now
needs none.
"""

COMMANDS = {
    "agent": "esnode.cli.agent:agent",
    "daemon": "esnode.cli.agent:agent",
    "status": "esnode.cli.status:status",
    "console": "esnode.cli.console:console",
    "cli": "esnode.cli.console:console",
    "nodes": "esnode.cli.listings:nodes",
    "racks": "esnode.cli.listings:racks",
    "gpus": "esnode.cli.listings:gpus",
    "jobs": "esnode.cli.listings:jobs",
    "logs": "esnode.cli.jobs.logs:logs",
    "node": "esnode.cli.node:node",
    "events": "esnode.cli.events:events",
    "history": "esnode.cli.history:history",
    "aiops": "esnode.cli.aiops:aiops",
    "xid": "esnode.cli.xid:xid",
    "metrics": "esnode.cli.metrics:metrics",
    "diagnostics": "esnode.cli.diagnostics:diagnostics",
    "demo": "esnode.cli.demo:demo",
    "config": "esnode.cli.config:config",
    "enable-metric-set": "esnode.cli.config:enable_metric_set",
    "disable-metric-set": "esnode.cli.config:disable_metric_set",
    "profiles": "esnode.cli.metrics:profiles",
    "cluster": "esnode.cli.cluster:cluster",
    "power": "esnode.cli.power:power",
    "power-helper": "esnode.cli.power_helper:power_helper",
    "job": "esnode.cli.jobs:job",
    "migrate": "esnode.cli.jobs.migrate:migrate",
    "migrations": "esnode.cli.jobs.migrate:migrations",
    "instrument": "esnode.cli.instrument:instrument",
    "scheduler": "esnode.cli.scheduler:scheduler",
    "control": "esnode.cli.control:control",
    "plan": "esnode.cli.policy.changes:plan",
    "apply": "esnode.cli.policy.changes:apply",
    "enforce": "esnode.cli.policy.changes:apply",
    "policy": "esnode.cli.policy:policy",
    "efficiency": "esnode.cli.policy:efficiency",
    "report": "esnode.cli.report:report",
    "release": "esnode.cli.release:release",
    "why": "esnode.cli.why:why",
    "audit": "esnode.cli.audit:audit",
    "simulated": "esnode.cli.simulated:simulated",
    "completion": "esnode.cli.shared.completion:completion",
    "version": "esnode.cli:version",
    "help": "esnode.cli.shared.groups:help_command",
}
"""The location of each command, as ``module:attribute``."""

SUMMARIES = {
    "agent": "Run the agent in the foreground.",
    "daemon": "Alias for agent.",
    "status": "Show the health and telemetry of this node.",
    "console": "Open the dashboard of this node and its cluster.",
    "cli": "Alias for console.",
    "nodes": "List the nodes of the cluster, or show one.",
    "racks": "List the racks, with draw and budget, or show one.",
    "gpus": "List the GPUs of all nodes, with draw, cap and job.",
    "jobs": "List the jobs of all nodes, with watts and speed.",
    "logs": "Print a job's output, from any node.",
    "node": "Inspect this machine, or accept the removal of a GPU.",
    "events": "Inspect and resolve this node's GPU and kernel faults.",
    "history": "Chart or export the recent values of a metric.",
    "aiops": "Explain GPU slowdowns and show failure risk.",
    "xid": "Explain an NVIDIA Xid error code.",
    "metrics": "Print the metrics that the agent serves.",
    "diagnostics": "Check drivers, permissions and collectors on this node.",
    "demo": "Try a local cluster on simulated GPUs.",
    "config": "Show or change the configuration.",
    "enable-metric-set": "Enable a set of collectors.",
    "disable-metric-set": "Disable a set of collectors.",
    "profiles": "List the metric profiles.",
    "cluster": "Create, inspect and operate a cluster.",
    "power": "Manage rack power budgets.",
    "power-helper": "Write power limits for an agent that runs without root.",
    "job": "Submit and operate jobs.",
    "migrate": "Migrate a job to another node.",
    "migrations": "List active and recent migrations from this node.",
    "instrument": "Measure, save and resume training under another scheduler.",
    "scheduler": "Show this node's state in Slurm or Kubernetes.",
    "control": "Inspect, pause and undo automatic actions.",
    "plan": "Preview what an efficiency profile would do.",
    "apply": "Apply an efficiency profile to this node or the cluster.",
    "enforce": "Alias for apply.",
    "policy": "Preview, apply and inspect efficiency profiles.",
    "efficiency": "Show energy, tokens per joule and savings per job.",
    "report": "Show GPU-hours, energy, cost and slowdown across the cluster.",
    "release": "Close all GPUs so that the driver can be unloaded.",
    "why": "Explain decisions about a job, GPU, pid or unit.",
    "audit": "Read and verify the audit log of automatic actions.",
    "simulated": "Inject load, heat and faults into simulated GPUs.",
    "completion": "Print the shell completion script.",
    "version": "Print the version.",
    "help": "Show the help of a command.",
}
"""The one-line help of each command, so that listing the commands imports none of them."""

_TASKS = {
    "Try a cluster on simulated GPUs.": ("demo",),
    "Run and configure this node's agent.": ("agent", "config"),
    "Check this node.": ("status", "diagnostics"),
    "List the whole cluster.": ("nodes", "racks", "gpus", "jobs"),
    "Watch it all in a dashboard.": ("console",),
    "Alerts, events; join, drain, recover; freeze.": ("cluster",),
    "Estimate the gain; set budgets and limits.": ("power",),
    "Submit, stop and migrate jobs; read their logs.": ("job",),
    "Explain a slow job; total the usage and energy.": ("why", "report"),
    "Save energy; inspect or pause automatic actions.": ("policy", "control"),
}
"""The main help, which must fit 80 x 24."""

_HELP_FOOTER = """
From another machine, add `--socket ssh://NODE`.

Help:
  esnode COMMAND --help     Options and examples, e.g. `esnode agent --help`.
  esnode help --all         Every command, global options and exit codes.
  esnode --version          The version.
"""

SECTIONS = {
    "Get started": ("demo", "agent", "console", "diagnostics"),
    "See the cluster": ("nodes", "racks", "gpus", "jobs", "report"),
    "Monitor a node": (
        "status",
        "node",
        "history",
        "aiops",
        "events",
        "xid",
        "metrics",
        "profiles",
    ),
    "Manage the cluster": ("cluster", "power"),
    "Run jobs": ("job", "migrations", "scheduler", "instrument"),
    "Save energy with policies": ("policy", "efficiency"),
    "Review automatic actions": ("control", "why", "audit"),
    "Configure and maintain": ("config", "release"),
}
"""The sections of `esnode help --all`."""

_REPLACED = {
    "daemon": "esnode agent",
    "cli": "esnode console",
    "logs": "esnode job logs",
    "migrate": "esnode job migrate",
    "plan": "esnode policy plan",
    "apply": "esnode policy apply",
    "enforce": "esnode policy apply",
    "enable-metric-set": "esnode config set enable_NAME=true",
    "disable-metric-set": "esnode config set enable_NAME=false",
}
"""Second names, most of them ESNODE-Core's, each with the command that the manual uses."""

HINTS = {
    "reload": "send SIGHUP to the agent to reload its configuration",
    "ls": "use `esnode nodes`, `esnode gpus` or `esnode jobs`",
}
"""Advice for names that users may try, but that are not commands."""

GUIDE = """\
esnode {version}: telemetry, power budgets and job scheduling for GPU nodes.

  esnode agent                run the agent: metrics on http://0.0.0.0:9100/metrics
  esnode status               show the health of this node
  esnode nodes, gpus, jobs    list the nodes, GPUs or jobs of the cluster
  esnode console              open the dashboard
  esnode demo                 try a cluster on simulated GPUs
  esnode diagnostics          check drivers, permissions and collectors
  esnode cluster              create, join and inspect a cluster
  esnode power                manage rack power budgets
  esnode job                  submit and operate jobs

`esnode --help` lists the commands, `esnode COMMAND --help` explains one.
"""


_DEFAULT_COMMAND = "default_command"


class RootGroup(LazyCommands):
    """The root command group."""

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write one screen with a line per task; `help --all` writes the full help."""
        if ctx.meta.get(SHOWS_ALL):
            super().format_help(ctx, formatter)
            return
        self.format_usage(ctx, formatter)
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text((self.help or "").partition("\n")[0])
        with formatter.section("Commands, by task"):
            formatter.write_dl([(", ".join(names), task) for task, names in _TASKS.items()])
        formatter.write(_HELP_FOOTER)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Accept global options before or after the command name."""
        return super().parse_args(ctx, self._own_options_first(ctx, args))

    def _own_options_first(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move global options before the command, unless it has an option of the same name."""
        # Maps each option's name to whether it takes a value.
        global_options = _options_of(self)
        moved: list[str] = []
        other_words: list[str] = []
        command: click.Command | None = self
        words = iter(args)
        for word in words:
            name, equals, _ = word.partition("=")
            if word == "--":
                # Nothing after `--` is an option. Taking the remaining words ends the loop.
                other_words += [word, *words]
            elif name in global_options:
                moved.append(word)
                if global_options[name] and not equals:
                    value = next(words, None)
                    if value is None and ctx.resilient_parsing:  # shell completion
                        break
                    if value is None:
                        raise click.BadOptionUsage(name, f"Option '{name}' requires an argument.")
                    moved.append(value)
            else:
                other_words.append(word)
                # Follow the subcommands. From here on, their options hide global ones.
                if isinstance(command, click.Group) and not word.startswith("-"):
                    command = command.get_command(ctx, word)
                    for taken in _options_of(command):
                        global_options.pop(taken, None)
        return moved + other_words


def _options_of(command: click.Command | None) -> dict[str, bool]:
    """Map each declared option of a command to whether it takes a value."""
    options = [
        param for param in (command.params if command else ()) if isinstance(param, click.Option)
    ]
    return {
        name: not option.is_flag
        for option in options
        for name in option.opts
        if option.name != "version"
    }


@click.command(
    cls=RootGroup,
    name="esnode",
    invoke_without_command=True,
    places=COMMANDS,
    summaries=SUMMARIES,
    unlisted=("daemon",),
    sections=SECTIONS,
    replaced=_REPLACED,
    hints=HINTS,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, prog_name="esnode")
@click.option("--config", "config_file", metavar="FILE", help="Configuration file to read.")
@click.option("--agent", "agent_url", metavar="URL", help="Agent to query (also ESNODE_AGENT).")
@click.option("--no-color", is_flag=True, help="No colours (also NO_COLOR).")
@add_config_options(is_hidden=True)
@click.pass_context
def cli(ctx: click.Context, /, **options: Any) -> None:
    """Telemetry, power budgets and job scheduling for GPU nodes.

    Every configuration key is also an option, before or after the command, and an environment
    variable ESNODE_KEY; `esnode help --all agent` lists them.

    \b
    esnode agent --scrape-interval 1s
    esnode status --agent http://node7:9100

    Exit codes: 0 healthy, 1 degraded or failed, 2 usage error, 3 agent unreachable, 4 permission
    denied, 5 partitioned from the rest of the cluster.
    """
    remember_options(ctx, options)
    if ctx.invoked_subcommand is not None:
        return
    if default := cli.get_command(ctx, ctx.obj.get(_DEFAULT_COMMAND, "")):
        ctx.invoke(default)
    else:
        echo(GUIDE.format(version=__version__), nl=False)


@click.command()
def version() -> None:
    """Print the version of this command; `esnode status` shows that of the running agent.

    \b
      esnode version
    """
    echo(f"esnode, version {__version__}")


def main() -> None:
    """The `esnode` command."""
    # Skip the garbage collection at exit, which takes a tenth of a short command's time.
    atexit.register(gc.freeze)
    gc.set_threshold(_ALLOCATIONS_PER_COLLECTION)
    _open_closed_streams()
    if system.IS_WINDOWS:
        _write_utf8()
    block_optional_imports()
    output = sys.stdout
    try:
        cli.main(prog_name="esnode", standalone_mode=True)
    except SystemExit:
        # A broken pipe (`esnode metrics | head`) is not a failure. Click signals it by replacing
        # sys.stdout.
        if sys.stdout is output:
            raise
        sys.exit(0)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EIO) or error.filename:
            raise
        print(f"esnode: the output cannot be written: {error.strerror}", file=sys.stderr)
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # discard the final flush
        sys.exit(EXIT_DEGRADED)


def core_main() -> None:
    """The predecessor's command name, `esnode-core`: without a command it runs the agent."""
    cli.context_settings["obj"] = {_DEFAULT_COMMAND: "agent"}
    main()


def _write_utf8() -> None:
    """Replace the legacy code page that Windows uses for redirected output."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="backslashreplace")


def _open_closed_streams() -> None:
    """Replace standard streams that were closed at start (`>&-`), which Python sets to None."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115  # open until exit
