"""`esnode agent`: run the agent in the foreground until SIGTERM or Ctrl-C."""

import gc
import os
from typing import Any

import click

from cluster.base.structs import replace
from esnode.cli.shared.context import (
    EXIT_DEGRADED,
    EXIT_USAGE,
    add_config_options,
    fail,
    read_config,
    read_valid_part,
    remember_options,
    socket_option,
    wants_color,
)
from esnode.cli.shared.fips import require_cluster_hash_of_member
from esnode.cli.shared.groups import SHOWS_ALL
from esnode.cli.shared.remote import require_local
from esnode.config.load import ConfigError, LoadedConfig

_COMMON_OPTIONS = (
    "--live",
    "--listen-address",
    "--state-dir",
    "--hardware",
    "--log-level",
    "--help",
)


class _AgentCommand(click.Command):
    """Lists the common options; `help --all` lists the option of every configuration key."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if ctx.meta.get(SHOWS_ALL):
            super().format_options(ctx, formatter)
            return
        options = [
            option for option in self.get_params(ctx) if set(option.opts) & set(_COMMON_OPTIONS)
        ]
        with formatter.section("Options"):
            formatter.write_dl([row for option in options if (row := option.get_help_record(ctx))])
        formatter.write_paragraph()
        formatter.write_text("Every configuration key is an option: see `esnode help --all agent`.")


@click.command(cls=_AgentCommand)
@click.option("--live", is_flag=True, help="Show telemetry in a live table (see `status`).")
@add_config_options(is_hidden=False)
@click.pass_context
def agent(ctx: click.Context, /, live: bool, **options: Any) -> None:
    """Run the agent: collect this machine's telemetry and serve it.

    \b
    esnode agent                                        everything, on port 9100
    esnode agent --live                                 and a live table here
    esnode agent --listen-address 127.0.0.1:9200        this machine only, another port
    esnode agent --hardware simulated:h100x8            eight simulated GPUs
    esnode agent --enable-app true --app-metrics-url http://127.0.0.1:8000/metrics

    SIGHUP reloads the configuration. SIGTERM and Ctrl-C stop the agent within 2 seconds.
    """
    remember_options(ctx.find_root(), options)
    if socket_option(ctx):
        require_local(ctx, "runs on this machine")
    # Nearly all objects created at start-up stay alive; collecting took a sixth of the start time.
    gc.disable()
    gc.set_threshold(700)  # `main` raises it for short commands
    from esnode.agent.api.listener import ListenError
    from esnode.agent.node import run_agent
    from esnode.base.state_dir import StateInUse

    show = None
    if live:
        from esnode.cli.live import Screen

        show = Screen(is_colored=wants_color(ctx)).show

    def as_shown(loaded: LoadedConfig) -> LoadedConfig:
        # Log lines would corrupt the live table.
        quiet = replace(loaded.config, log_level="error")
        return replace(loaded, config=quiet) if live else loaded

    def run(loaded: LoadedConfig) -> None:
        require_cluster_hash_of_member(ctx, loaded.config)
        run_agent(
            as_shown(loaded),
            reload=lambda: as_shown(read_config(ctx)),
            environment=dict(os.environ),
            show=show,
        )

    try:
        try:
            run(read_config(ctx))
        except ConfigError as error:
            from esnode.agent.invalid_config import protect_budget

            protect_budget(error, read_valid_part(ctx), dict(os.environ), run)
    except ConfigError as error:
        fail(*error.problems, code=EXIT_USAGE)
    except (ListenError, StateInUse) as error:
        fail(str(error), code=EXIT_DEGRADED)
