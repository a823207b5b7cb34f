"""``esnode simulated``: inject load, heat and faults into a simulated machine.

Commands edit the machine's file under its lock and need no agent.

Each command that changes the machine builds a *plan*: a function from the machine's current state
to the events to record. `selection.change` runs it under the lock.
"""

import json
import math
from collections.abc import Callable, Sequence
from pathlib import Path

import click

from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.text import echo, fitted, terminal_width
from esnode.cli.simulated.render import history_document, history_rows, show_document, show_text
from esnode.cli.simulated.replay import replay_command
from esnode.cli.simulated.selection import (
    ALL,
    change,
    choose_gpus,
    exit_on_store_error,
    for_each_gpu,
    open_store,
    path_option,
)
from esnode.drivers.simulated.changes import boot_id
from esnode.drivers.simulated.machine import (
    ECC_CORRECTED,
    ECC_UNCORRECTED,
    FAULT_KINDS,
    NVLINK,
    CoolingSet,
    Event,
    FaultInjected,
    Gpu,
    InletSet,
    LimitSet,
    Load,
    LoadSet,
    Machine,
    MigSet,
    Rebooted,
)
from esnode.drivers.simulated.parts import CURVES, PARTS
from esnode.drivers.simulated.physics import lowest_limit_watts
from esnode.drivers.simulated.store import Store

FAULT_WORDS = ("xid", "ecc", *(kind for kind in FAULT_KINDS if not kind.startswith(("xid", "ecc"))))
"""The faults as they are typed. "xid" and "ecc" stand for several kinds, chosen by their values."""
ECC_KINDS = {"corrected": ECC_CORRECTED, "uncorrected": ECC_UNCORRECTED}

NumberReader = Callable[[click.Context, click.Parameter, str | None], float | None]


BLOCK = "\b\n"
"""Before a paragraph that click must not wrap."""

GROUP_EXAMPLES = (
    BLOCK
    + """Examples:
  esnode agent --hardware simulated:h100x8
  esnode simulated load all 1.0
  esnode simulated heat --ambient 50
  esnode simulated fault 3 lost
  esnode simulated show"""
)
LOAD_EXAMPLES = (
    BLOCK
    + """Examples:
  esnode simulated load all 1.0
  esnode simulated load 2 0.4 --kind decode
  esnode simulated load --trace demand.csv --node n1"""
)
HEAT_EXAMPLES = (
    BLOCK
    + """Examples:
  esnode simulated heat --ambient 50
  esnode simulated heat 3 --cooling-ratio 0.6"""
)
FAULT_EXAMPLES = (
    BLOCK
    + """Faults:
  xid CODE                          the driver reports an error (79: the GPU is lost)
  ecc corrected|uncorrected COUNT   memory errors
  nvlink COUNT                      CRC errors on its first NVLink
  lost                              the GPU falls off the bus
  missing                           the driver no longer counts the GPU, even after a reboot
  hang                              reads of the GPU block until it is cleared
  refuse-limit                      power limits are refused and the old one stays
  forget-limit                      the limit is back at its default, as after a driver reload
  high-floor                        under load, the GPU draws 20% more than its lowest limit
  sensor-stuck                      temperature and power stay at their present values
  meter-lost                        the machine's power meter stops answering
  meter-stuck                       the machine's power meter repeats its present value
  supply-failed                     one of the machine's power supplies fails
  needs-reset                       the driver asks for a reset of the GPU
  power-brake                       the hardware power brake halves the GPU's clock
  persistence-off                   the GPU reports that persistence mode is off
  clear                             end every lasting fault

"""
    + BLOCK
    + """Examples:
  esnode simulated fault 0 ecc corrected 12
  esnode simulated fault 3 hang
  esnode simulated fault all clear"""
)
MIG_EXAMPLES = (
    BLOCK
    + """Examples:
  esnode simulated mig 0 3g.40gb 2g.20gb 1g.10gb 1g.10gb
  esnode simulated mig all off"""
)
REBOOT_EXAMPLES = (
    BLOCK
    + """Examples:
  esnode simulated reboot
  esnode simulated reboot --keep-limits"""
)
SHOW_EXAMPLES = (
    BLOCK
    + """Examples:
  esnode simulated show
  esnode simulated show --json"""
)
HISTORY_EXAMPLES = (
    BLOCK
    + """Examples:
  esnode simulated history --gpu 0"""
)


def number_between(low: float, high: float) -> NumberReader:
    """A callback that reads a number of a range; unlike `click.FloatRange` it refuses "nan"."""

    def read(context: click.Context, parameter: click.Parameter, text: str | None) -> float | None:
        if text is None:
            return None
        try:
            number = float(text)
        except ValueError:
            number = math.nan
        if not low <= number <= high:
            raise click.BadParameter(f"{text!r} is not a number from {low:g} to {high:g}")
        return number

    return read


json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")


def check_gate(store: Store) -> None:
    """Exit with an error if the power gate is closed."""
    from esnode.power.gate import FILE, FOLDER, why_gate_closed

    with exit_on_store_error():
        boot = boot_id(store.read_now())
    line = why_gate_closed(store.path.parent / FOLDER / FILE, boot_id=boot)
    if line is not None:
        raise click.ClickException(f"{line}; override with --past-gate")


@click.group("simulated", cls=CommandGroup, epilog=GROUP_EXAMPLES)
def simulated() -> None:
    """Inject load, heat and faults into simulated GPUs.

    The machine's state is a file, so limits and load persist when the agent stops. GPU is an index,
    a UUID prefix, or "all".
    """


simulated.add_command(replay_command)


@simulated.command("load", epilog=LOAD_EXAMPLES)
@click.argument("gpu", required=False)
@click.argument("ratio", required=False, callback=number_between(0.0, 1.0))
@click.option(
    "--trace",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Play a demand trace in real time, instead of GPU and RATIO.",
)
@click.option("--node", metavar="NAME", help="The trace's node to play, if it has several.")
@click.option(
    "--kind",
    type=click.Choice(tuple(CURVES)),
    default="compute",
    show_default=True,
    help="How throughput depends on power: training, a mixture, or token decoding.",
)
@click.option("--past-gate", is_flag=True, help="Apply the load even if the power gate is closed.")
@click.option("--pid", type=click.IntRange(min=1), help="Running process that owns the load.")
@path_option
@click.pass_context
def load_command(
    context: click.Context,
    gpu: str | None,
    ratio: float | None,
    kind: str,
    past_gate: bool,
    pid: int | None,
    path: Path | None,
    trace: Path | None = None,
    node: str | None = None,
) -> None:
    """Set a GPU's load: RATIO is 0 (idle) to 1 (full load).

    A trace is CSV, plain or gzip, with a `seconds` column and one NODE:GPU:JOB column of watts per
    GPU. The command runs until the trace ends, and then leaves those GPUs idle.
    """
    if trace is None and ratio is None:
        missing = "GPU" if gpu is None else "RATIO"
        raise click.UsageError(f"Missing argument '{missing}'. Try `all 1.0`, or --trace FILE.")
    if trace is not None and gpu is not None:
        raise click.UsageError("Give either GPU and RATIO, or --trace FILE.")
    if node is not None and trace is None:
        raise click.UsageError("--node needs --trace.")
    store = open_store(context, path)
    if ratio != 0 and not past_gate:
        check_gate(store)
    if trace is not None:
        from esnode.cli.simulated.trace import play_trace

        play_trace(store, trace, node, Load(kind=kind, owner_pid=pid))
        return
    assert gpu is not None and ratio is not None  # noqa: PT018  # checked above
    load = Load(ratio=ratio, kind=kind, owner_pid=pid)
    plan = for_each_gpu(gpu, lambda chosen: LoadSet(gpu=chosen.uuid, load=load))
    change(store, plan, f"load {gpu} {ratio:g} --kind {kind}")


@simulated.command("limit")
@click.argument("gpu")
@click.argument("watts", type=int)
@path_option
@click.pass_context
def _limit_command(context: click.Context, gpu: str, watts: int, path: Path | None) -> None:
    """Set a static power limit, as `nvidia-smi -pl` does.

    \b
    esnode simulated limit all 400
    """

    def limit(chosen: Gpu) -> LimitSet:
        lowest = lowest_limit_watts(chosen)
        highest = PARTS[chosen.part].limit_max_watts
        if not lowest <= watts <= highest:
            raise click.UsageError(f"WATTS must be from {lowest:g} to {highest:g}")
        return LimitSet(gpu=chosen.uuid, watts=watts)

    change(open_store(context, path), for_each_gpu(gpu, limit), f"limit {gpu} {watts}")


@simulated.command("heat", epilog=HEAT_EXAMPLES)
@click.argument("gpu", default=ALL)
@click.option(
    "--ambient",
    callback=number_between(-20.0, 80.0),
    metavar="CELSIUS",
    help="Inlet air temperature.",
)
@click.option(
    "--cooling-ratio",
    callback=number_between(0.05, 1.0),
    metavar="RATIO",
    help="Cooling efficiency: 1 is normal, 0.5 removes half as much heat.",
)
@path_option
@click.pass_context
def heat_command(
    context: click.Context,
    gpu: str,
    ambient: float | None,
    cooling_ratio: float | None,
    path: Path | None,
) -> None:
    """Set the inlet temperature or degrade a GPU's cooling."""
    if ambient is None and cooling_ratio is None:
        raise click.UsageError("give --ambient, --cooling-ratio or both")
    if ambient is not None and gpu != ALL:
        raise click.UsageError("--ambient applies to the whole machine: leave out the GPU")

    def plan(machine: Machine) -> Sequence[Event]:
        events: list[Event] = []
        if ambient is not None:
            events.append(InletSet(inlet_celsius=ambient))
        if cooling_ratio is not None:
            events += [
                CoolingSet(gpu=chosen.uuid, cooling_ratio=cooling_ratio)
                for chosen in choose_gpus(machine, gpu)
            ]
        return events

    words = [f"heat {gpu}"]
    if ambient is not None:
        words.append(f"--ambient {ambient:g}")
    if cooling_ratio is not None:
        words.append(f"--cooling-ratio {cooling_ratio:g}")
    change(open_store(context, path), plan, " ".join(words))


@simulated.command("fault", epilog=FAULT_EXAMPLES)
@click.argument("gpu")
@click.argument("kind", type=click.Choice(FAULT_WORDS))
@click.argument("values", nargs=-1, metavar="[VALUE]...")
@path_option
@click.pass_context
def fault_command(
    context: click.Context, gpu: str, kind: str, values: tuple[str, ...], path: Path | None
) -> None:
    """Inject or clear a GPU fault."""
    event_kind, count = read_fault(kind, values)
    plan = for_each_gpu(
        gpu, lambda chosen: FaultInjected(gpu=chosen.uuid, kind=event_kind, count=count)
    )
    change(open_store(context, path), plan, " ".join(("fault", gpu, kind, *values)))


def read_fault(kind: str, values: tuple[str, ...]) -> tuple[str, int | None]:
    """Parse fault arguments into an event kind and its code or count.

    Raises:
        click.UsageError: the values do not fit the fault.
    """
    # Here and below, only the first 12 digits are read, so that a huge number does no harm.
    if kind == "xid" and len(values) == 1 and values[0].isdecimal():
        return kind, int(values[0][:12])
    if kind == "xid":
        raise click.UsageError("xid needs its code: fault GPU xid 79")
    if kind == "ecc":
        if len(values) == 2 and values[0] in ECC_KINDS and values[1].isdecimal():
            return ECC_KINDS[values[0]], int(values[1][:12])
        raise click.UsageError("ecc needs a kind and a count: fault GPU ecc corrected 12")
    if kind == NVLINK:
        if len(values) == 1 and values[0].isdecimal():
            return kind, int(values[0][:12])
        raise click.UsageError("nvlink needs a count: fault GPU nvlink 12")
    if values:
        raise click.UsageError(f"{kind} takes no value")
    return kind, None


@simulated.command("mig", epilog=MIG_EXAMPLES)
@click.argument("gpu")
@click.argument("profiles", nargs=-1, required=True, metavar="PROFILE...|off")
@path_option
@click.pass_context
def mig_command(
    context: click.Context, gpu: str, profiles: tuple[str, ...], path: Path | None
) -> None:
    """Partition an idle GPU into MIG instances, or disable MIG."""
    requested = () if profiles == ("off",) else profiles
    plan = for_each_gpu(gpu, lambda chosen: MigSet(gpu=chosen.uuid, profiles=requested))
    change(open_store(context, path), plan, " ".join(("mig", gpu, *profiles)))


@simulated.command("reboot", epilog=REBOOT_EXAMPLES)
@click.option(
    "--keep-limits/--lose-limits",
    default=None,
    help="Whether power limits survive this and later reboots.  [default: unchanged; initially "
    "they do not]",
)
@path_option
@click.pass_context
def reboot_command(context: click.Context, keep_limits: bool | None, path: Path | None) -> None:
    """Reboot the simulated machine, clearing loads and resetting power limits."""
    store = open_store(context, path)

    def plan(machine: Machine) -> Sequence[Event]:
        event = Rebooted(
            host_boot_id=machine.host_boot_id, is_host_reboot=False, keeps_limits=keep_limits
        )
        return [event]

    word = {None: "", True: " --keep-limits", False: " --lose-limits"}[keep_limits]
    change(store, plan, f"reboot{word}")


@simulated.command("show", epilog=SHOW_EXAMPLES)
@json_option
@path_option
@click.pass_context
def show_command(context: click.Context, as_json: bool, path: Path | None) -> None:
    """Show the true state of each GPU, regardless of sensor faults."""
    store = open_store(context, path)
    with exit_on_store_error():
        machine = store.read_now()
    if as_json:
        echo(json.dumps(show_document(machine, store.path), indent=2))
    else:
        echo(show_text(machine, terminal_width()))


@simulated.command("history", epilog=HISTORY_EXAMPLES)
@click.option("--gpu", help="Show only changes to this GPU or to the whole machine.")
@json_option
@path_option
@click.pass_context
def history_command(
    context: click.Context, gpu: str | None, as_json: bool, path: Path | None
) -> None:
    """List every change to the machine: when, by which process, why."""
    store = open_store(context, path)
    with exit_on_store_error():
        lines = store.history()
        machine = store.read()
    if gpu is not None:
        uuids = {chosen.uuid for chosen in choose_gpus(machine, gpu)}
        # An event without a GPU concerns the whole machine.
        lines = tuple(
            line for line in lines if not hasattr(line.event, "gpu") or line.event.gpu in uuids
        )
    if as_json:
        echo(json.dumps(history_document(lines, store.path), indent=2))
    else:
        echo(fitted("\n".join(history_rows(lines, machine))))
