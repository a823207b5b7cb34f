"""`esnode demo`: real agents on simulated GPUs, as a guided tour or as a live view."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

import click
from click.core import ParameterSource

from cluster.base.structs import dataclass
from esnode.base.clock import monotonic_seconds
from esnode.cli.demo.console import Caption, demo_console
from esnode.cli.demo.load import SCENES, apply_load
from esnode.cli.live import Screen
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail, wants_color
from esnode.cli.shared.params import SECONDS
from esnode.cli.shared.remote import require_local_option
from esnode.cli.shared.text import echo, echo_colored
from esnode.cli.status import render

START_SECONDS = 20.0
SETTLE_SECONDS = 4.0
"""Time for the simulated draw to follow the load, plus two collection rounds."""

SCENE_SECONDS = 8


@click.command()
@click.option("--keep-running", is_flag=True, help="Keep the cluster up after the default demo.")
@click.option("--hardware", default="h100x8", metavar="SPEC", help="GPUs, e.g. h100x8, l40sx2.")
@click.option("--once", is_flag=True, help="Print the settled state once and exit.")
@click.option("--json", "as_json", is_flag=True, help="With --once: the status document.")
@click.option("--seconds", type=SECONDS, metavar="TIME", default=None, help="End after this long.")
@click.option("--nodes", type=click.IntRange(1, 32), default=1, help="Number of agents.")
@click.option("--racks", type=click.IntRange(1, 32), default=1, help="Number of racks.")
@click.option("--row", is_flag=True, help="Put the racks, two by default, under one row budget.")
@click.option("--chaos", is_flag=True, help="Randomly kill or freeze agents, then restore them.")
@click.option(
    "--budget", metavar="WATTS", help="Per rack, e.g. 9kW. Default: midway between idle and peak."
)
@click.option("--no-budget", is_flag=True, help="Run the cluster without a power budget.")
@click.option("--no-console", is_flag=True, help="Print text instead of opening the console.")
@click.pass_context
def demo(
    ctx: click.Context,
    hardware: str,
    once: bool,
    as_json: bool,
    seconds: float | None,
    nodes: int,
    racks: int,
    chaos: bool,
    budget: str | None,
    no_budget: bool,
    keep_running: bool = False,
    no_console: bool = False,
    row: bool = False,
) -> None:
    """Run a local cluster on simulated GPUs and watch a job migrate.

    Without options, three agents share a rack power budget and run two jobs. A GPU overheats, and
    its job migrates. The demo ends after about a minute, with exit code 0 only if the job resumed
    from its checkpoint and the budget held. It listens on 127.0.0.1 and leaves nothing behind.

    On a terminal, the demo is shown in the console and runs until you press q.

    The other options start a live view of one agent, or of a cluster with --nodes, until Ctrl-C.
    A cluster exits with 1 if its power limits ever exceeded the budget less its margin.

    \b
    esnode demo
    esnode demo --keep-running
    esnode demo --hardware h100x4+l40sx2
    esnode demo --nodes 6 --racks 2 --chaos
    esnode demo --row
    """
    from esnode.drivers.simulated.parts import parse_spec

    require_local_option(ctx, "runs on this machine")
    view_options = "hardware once as_json seconds nodes racks row chaos budget no_budget"
    is_tour = all(
        ctx.get_parameter_source(name) is ParameterSource.DEFAULT for name in view_options.split()
    )
    if keep_running and not is_tour:
        fail("--keep-running applies to the default demo; omit the other options", code=EXIT_USAGE)
    if row and no_budget:
        fail("--row and --no-budget: choose one", code=EXIT_USAGE)
    if row:
        racks = max(racks, 2)
        if ctx.get_parameter_source("nodes") is ParameterSource.DEFAULT:
            nodes = 2 * racks
    spec = hardware.removeprefix("simulated:")
    try:
        parse_spec(spec)
    except ValueError as error:
        fail(str(error), code=EXIT_USAGE)
    if ctx.get_parameter_source("nodes") is ParameterSource.COMMANDLINE and racks > nodes:
        fail(
            f"--racks {racks} needs at least one node per rack, but --nodes is {nodes}; pass "
            f"--nodes {racks}, or omit it",
            code=EXIT_USAGE,
        )
    is_cluster = nodes > 1 or chaos or racks > 1
    watts = _budget_watts(budget, has_none=no_budget, is_cluster=is_cluster)
    for number in (signal.SIGTERM, signal.SIGHUP):  # stop the agents if the terminal closes
        signal.signal(number, _exit_on_signal)
    folder = Path(tempfile.mkdtemp(prefix="esnode-demo-"))
    if is_tour:
        from esnode.cli.demo.tour import run_tour

        run_tour(folder, keep_running=keep_running)
        return
    if is_cluster:
        from esnode.cli.demo.screen import ClusterDemoOptions, show_cluster

        cluster_options = ClusterDemoOptions(
            nodes=max(nodes, racks, 2),
            racks=racks,
            hardware=spec,
            budget_watts=watts,
            has_budget=not no_budget,
            is_once=once,
            as_json=as_json,
            seconds=seconds,
            has_chaos=chaos,
            has_row=row,
        )
        show_cluster(ctx, folder, cluster_options)
        return
    options = SingleNodeOptions(hardware=spec, is_once=once, as_json=as_json, seconds=seconds)
    _show_one(ctx, folder, options)


@dataclass(frozen=True, slots=True, kw_only=True)
class SingleNodeOptions:
    """Options of the single-node demo."""

    hardware: str
    is_once: bool
    as_json: bool
    seconds: float | None


def _show_one(ctx: click.Context, folder: Path, options: SingleNodeOptions) -> None:
    try:
        with running_agent(folder, options.hardware) as url, exit_on_demo_error():
            if options.is_once:
                _show_once(ctx, folder, url, as_json=options.as_json)
            else:
                with demo_console(folder, "gpu") as caption:
                    _show_live(ctx, folder, url, options.seconds, caption)
    except KeyboardInterrupt:
        pass
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _budget_watts(text: str | None, *, has_none: bool, is_cluster: bool) -> int | None:
    from esnode.power.budgets.quantities import BadQuantity, read_watts

    if text is None:
        return None
    if not is_cluster:
        fail("--budget requires a cluster: pass --nodes as well", code=EXIT_USAGE)
    if has_none:
        fail("--budget and --no-budget: choose one", code=EXIT_USAGE)
    try:
        return read_watts(text)
    except BadQuantity as error:
        fail(f"--budget {error}", code=EXIT_USAGE)


def _exit_on_signal(number: int, frame: object) -> NoReturn:
    sys.exit(128 + number)


@contextmanager
def running_agent(folder: Path, hardware: str) -> Iterator[str]:
    """Run an agent in a subprocess and yield its URL."""
    from esnode.base.state_dir import announced_address

    command = [
        sys.executable, "-m", "esnode", "agent",
        "--listen-address", "127.0.0.1:0",
        "--state-dir", str(folder),
        "--hardware", f"simulated:{hardware}",
        "--scrape-interval", "1s",
        "--enable-ipmi", "false",
        "--simulated-sensors", "realistic",
    ]  # fmt: skip
    log = folder / "agent.log"
    inherited_env = {
        name: text for name, text in os.environ.items() if not name.startswith("ESNODE_")
    }
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, stdout=output, stderr=output, env=inherited_env, cwd=folder
        )
    try:
        deadline = monotonic_seconds() + START_SECONDS
        while (url := announced_address(folder)) is None:
            if process.poll() is not None or monotonic_seconds() > deadline:
                last = log.read_text(errors="replace").strip().splitlines()[-1:]
                fail(f"the agent did not start: {' '.join(last)}", code=EXIT_DEGRADED)
            time.sleep(0.05)
        yield url
    finally:
        process.terminate()
        try:
            process.wait(5)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


@contextmanager
def exit_on_demo_error() -> Iterator[None]:
    """Exit with a one-line error if the agent or the simulated hardware fails."""
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.drivers.simulated.store import StoreFailed

    try:
        yield
    except (AgentUnreachable, AgentRefused, StoreFailed) as error:
        fail(f"demo failed: {error}", code=EXIT_DEGRADED)


def _show_once(ctx: click.Context, folder: Path, url: str, *, as_json: bool) -> None:
    from esnode.client import fetch_status

    if sys.stderr.isatty():
        echo(f"agent at {url}; putting load on its GPUs ...", err=True)
    _, load = SCENES[2]
    apply_load(folder, load)
    time.sleep(SETTLE_SECONDS)
    document = fetch_status(url)
    if as_json:
        echo(json.dumps(document, indent=2))
    else:
        echo_colored(render(document, is_colored=wants_color(ctx)))


def _show_live(
    ctx: click.Context, folder: Path, url: str, seconds: float | None, caption: Caption | None
) -> None:
    from esnode.client import fetch_status

    screen = Screen(is_colored=wants_color(ctx))
    started = monotonic_seconds()
    scene = -1
    while True:
        passed = monotonic_seconds() - started
        if seconds is not None and passed >= seconds:
            return
        scene_index = int(passed / SCENE_SECONDS) % len(SCENES)
        title, load = SCENES[scene_index]
        if scene_index != scene:
            scene = scene_index
            apply_load(folder, load)
        text = render(fetch_status(url), is_colored=wants_color(ctx))
        head = f"esnode demo  {url}  {title}  (Ctrl-C to exit)"
        if caption:
            caption(f"Demo: {title}. q exits. Web view: {url}/")
        else:
            screen.draw(head, text)
        time.sleep(1.0)
