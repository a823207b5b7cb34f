"""`esnode simulated replay`."""

from pathlib import Path

import click

from esnode.base.inputs.errors import BadDocument, shortened
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.simulated.selection import change, for_each_gpu, open_store, path_option
from esnode.drivers.simulated.machine import SweepPoint, SweepSet
from esnode.drivers.simulated.sweeps import points_of, read_sweeps


@click.command("replay")
@click.argument("gpu")
@click.argument("file", required=False, type=click.Path(path_type=Path))
@click.option("--curve", metavar="NAME", help="DATASET/NETWORK/BATCH_SIZE/OPTIMIZER.")
@path_option
@click.pass_context
def replay_command(
    context: click.Context, gpu: str, file: Path | None, curve: str | None, path: Path | None
) -> None:
    """Take a GPU's speed and draw from a measured power sweep.

    FILE is CSV, plain or gzip, with the columns dataset, network, batch_size, optimizer,
    power_limit, time_per_epoch and average_power. Without FILE, the built-in curves apply again.

    \b
      esnode simulated replay all zeus-a40.csv.gz --curve cifar100/shufflenetv2/1024/adadelta
    """
    if curve and file is None:
        raise click.UsageError("--curve needs a FILE.")
    points = () if file is None else _points(file, curve)
    plan = for_each_gpu(gpu, lambda chosen: SweepSet(gpu=chosen.uuid, points=points))
    change(open_store(context, path), plan, f"replay {gpu} {curve or file or 'off'}")


def _points(file: Path, curve: str | None) -> tuple[SweepPoint, ...]:
    """Return the points of the sweep named `curve`, or of the file's only sweep."""
    try:
        sweeps = read_sweeps(file)
    except BadDocument as error:
        fail(f"{file}: {error}", code=EXIT_USAGE)
    matching = [sweep for name, sweep in sweeps.items() if curve in (None, name)]
    if len(matching) != 1:
        fail(f"{file}: choose a --curve from {shortened(', '.join(sweeps), 400)}", code=EXIT_USAGE)
    return points_of(matching[0])
