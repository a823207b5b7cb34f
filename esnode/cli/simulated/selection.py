"""Machine and GPU selection for ``esnode simulated``."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from esnode.cli.shared.options import as_owner_of
from esnode.cli.shared.text import echo
from esnode.drivers.simulated.machine import ChangeRefused, Event, Gpu, Machine
from esnode.drivers.simulated.store import Plan, Store, StoreFailed

ALL = "all"


def path_option[Command: Callable[..., object]](command: Command) -> Command:
    """Add --path."""
    return click.option(
        "--path",
        type=click.Path(dir_okay=False, path_type=Path),
        metavar="FILE",
        help="The simulated machine's file.  [default: as configured]",
    )(command)


def open_store(context: click.Context, path: Path | None) -> Store:
    """Open the machine at `path`, or the configured one."""
    if path is None:
        from esnode.cli.shared.context import simulated_hardware_path
        from esnode.cli.shared.remote import require_local

        require_local(context, "uses the node's files")
        path = simulated_hardware_path(context)
    return Store(path)


@contextmanager
def exit_on_store_error() -> Iterator[None]:
    """Turn store errors and rejected changes into one-line errors."""
    try:
        yield
    except (StoreFailed, ChangeRefused) as error:
        raise click.ClickException(str(error)) from None


def change(store: Store, plan: Plan, cause: str) -> Machine:
    """Apply a change and report any repairs to the machine's files.

    `cause` is the rest of the command line, which the machine's history records.
    """
    with exit_on_store_error(), as_owner_of(store.path.parent):  # sudo must not lock the agent out
        machine = store.change(plan, cause=f"esnode simulated {cause}")
    for repair in store.repairs:
        echo(f"note: {repair}", err=True)
    return machine


def choose_gpus(machine: Machine, wanted: str) -> tuple[Gpu, ...]:
    """Select GPUs by ``all``, an index or a UUID prefix.

    Raises:
        click.BadParameter: no GPU matches, or the prefix is ambiguous.
    """
    if wanted == ALL:
        return machine.gpus
    # Eight digits or more are the start of a UUID.
    if wanted.isdecimal() and len(wanted) < len("00000000"):
        matches = tuple(gpu for gpu in machine.gpus if gpu.index == int(wanted))
    else:
        digits = wanted.lower().removeprefix("gpu-")
        matches = tuple(
            gpu for gpu in machine.gpus if digits and gpu.uuid[len("GPU-") :].startswith(digits)
        )
    if len(matches) == 1:
        return matches
    problem = "names several GPUs" if matches else "matches no GPU of this machine"
    raise click.BadParameter(
        f"{wanted!r} {problem}: give {ALL}, an index from 0 to {len(machine.gpus) - 1}, or the"
        " beginning of a UUID"
    )


def for_each_gpu(wanted: str, event_for: Callable[[Gpu], Event]) -> Plan:
    """Return a plan with one event per selected GPU."""

    def plan(machine: Machine) -> Sequence[Event]:
        return [event_for(gpu) for gpu in choose_gpus(machine, wanted)]

    return plan
