"""`esnode power meter`."""

import json
import sys
from collections.abc import Sequence

import click
import msgspec
import trio

from cluster.base.structs import replace
from cluster.power.meter import MeterState
from esnode.base.text import UNKNOWN, watts_text
from esnode.cli.power.currents import current_lines
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, config_or_exit, fail
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import note
from esnode.cli.shared.remote import require_local
from esnode.cli.shared.text import echo, fitted
from esnode.config.meters import parse_meters
from esnode.drivers.meters.meter import NetworkMeter, empty_status
from esnode.drivers.meters.spec import MeterSpec
from esnode.model.readings.meters import MeterStatus
from esnode.views.text.cluster_text import cell_text

CONCURRENT_POLLS_MAX = 32
RETRY_SECONDS = 0.2
WAIT_SECONDS_MAX = 60.0
_DISCOVERY_REQUESTS_MAX = 40
"""The first poll of a GB200 tray's BMC takes 25 requests."""


@click.group(cls=CommandGroup)
def meter() -> None:
    """Check the power meters and sensors of the [[drivers]] tables.

    \b
    esnode power meter test
    """


@meter.command()
@click.argument("ids", nargs=-1, metavar="[ID]...")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.meter_test/1).")
@click.pass_context
def test(ctx: click.Context, ids: tuple[str, ...], as_json: bool) -> None:
    """Query each configured meter from this machine and show its values.

    No agent is needed, and the keys `rack` and `nodes` are ignored. For MQTT, the command waits up
    to a minute for a message, or for the meter's `max_age` if that is longer.

    \b
    esnode power meter test
    esnode power meter test pdu-a --config new.toml

    Exit codes: 0 all meters work, 1 a meter failed, 2 invalid or missing configuration.
    """
    specs = _select(ctx, ids)
    results = list(zip(specs, trio.run(_read_all, specs), strict=True))
    if as_json:
        meters = [msgspec.to_builtins(status) | {"target": spec.target} for spec, status in results]
        echo(json.dumps({"schema": "esnode.meter_test/1", "meters": meters}, indent=2))
    else:
        echo(fitted("\n\n".join(_render(spec, status) for spec, status in results)))
    is_ok = all(status.state in (MeterState.OK, MeterState.DISABLED) for _, status in results)
    sys.exit(0 if is_ok else EXIT_DEGRADED)


def _select(ctx: click.Context, ids: Sequence[str]) -> list[MeterSpec]:
    """Return the configured meters with these ids, or all of them."""
    require_local(ctx, "reads the meters itself")
    loaded = config_or_exit(ctx)
    specs, invalid = parse_meters(loaded.config.drivers)
    if invalid:
        fail(*(f"{loaded.file}: {table}" for table in invalid), code=EXIT_USAGE)
    if not specs:
        file = loaded.file or "esnode.toml"
        fail(f"no meter is configured; add a [[drivers]] table to {file}", code=EXIT_USAGE)
    configured_ids = dict.fromkeys(spec.id for spec in specs)
    for name in ids:
        if name not in configured_ids:
            fail(
                f"unknown meter {name!r}; configured: {', '.join(configured_ids)}", code=EXIT_USAGE
            )
    return [spec for spec in specs if not ids or spec.id in ids]


async def _read_all(specs: Sequence[MeterSpec]) -> list[MeterStatus]:
    results = {spec: empty_status(spec, MeterState.DISABLED) for spec in specs}
    limiter = trio.CapacityLimiter(CONCURRENT_POLLS_MAX)

    async def read(spec: MeterSpec) -> None:
        async with limiter:
            results[spec] = await _read(NetworkMeter(spec))

    try:
        async with trio.open_nursery() as nursery:
            for spec in specs:
                if spec.is_enabled:
                    nursery.start_soon(read, spec)
    except* KeyboardInterrupt:
        raise KeyboardInterrupt from None
    return list(results.values())


async def _read(device: NetworkMeter) -> MeterStatus:
    """Read a meter. One that pushes its values is polled until its first message."""
    await _read_after_discovery(device)
    if device.status().state is MeterState.PENDING:
        note(f"{device.name}: connected, waiting for a message")
    with trio.move_on_after(max(WAIT_SECONDS_MAX, device.spec.max_age_seconds)):
        while device.status().state is MeterState.PENDING:
            await trio.sleep(RETRY_SECONDS)
            await device.read()
    status = device.status()
    await device.read_currents()
    status = replace(status, currents=device.status().currents)
    await trio.to_thread.run_sync(device.close().join, device.spec.timeout_seconds)
    return status


async def _read_after_discovery(device: NetworkMeter) -> None:
    """Poll again if the first poll, which also finds the device's values, took too long.

    An agent judges a meter by the later polls, which are much shorter.
    """
    await device.read()
    if device.is_polling:
        note(f"{device.name}: the first poll is slow, waiting for its end")
        with trio.move_on_after(_DISCOVERY_REQUESTS_MAX * device.spec.timeout_seconds):
            while device.is_polling:  # noqa: ASYNC110  # the abandoned thread signals nothing
                await trio.sleep(RETRY_SECONDS)
    elif device.status().state is not MeterState.STALE:
        return
    await device.read()


def _render(spec: MeterSpec, status: MeterStatus) -> str:
    """Render a meter's state, and one line for each value that it has read."""
    result = "" if status.watts is None else watts_text(status.watts)
    # The meter's reason is left out if it only repeats that of one of its points.
    is_shown_below = status.reason in (f"{point.name}: {point.reason}" for point in status.points)
    reason = "" if is_shown_below else status.reason
    result = ": ".join(filter(None, (status.state, result or reason)))
    lines = [cell_text(f"{spec.id} ({spec.role}, {spec.protocol} {spec.target})  {result}")]
    width = max((len(point.name) for point in status.points), default=0)
    for point in status.points:
        value = UNKNOWN if point.value is None else f"{point.value:,.10g}"
        detail = cell_text(point.reason or point.unit or point.sensor_type)
        lines.append(f"  {cell_text(point.name):{width}}  {value:>9} {detail}")
    lines += [f"  {line}" for line in current_lines(msgspec.to_builtins(status.currents))]
    if spec.role == "node" and status.watts == 0:
        lines.append("  the agent ignores a node's meters while their sum is 0 W")
    if spec.rack:
        lines.append(f"  used only by cluster members in rack {spec.rack}")
    if spec.nodes:
        lines.append(f"  used only by these nodes: {', '.join(spec.nodes)}")
    return "\n".join(lines)
