"""`python -m simulations replay NAME FILE`: runs the product's decision code on recorded data."""

import json
import sys
from collections.abc import Sequence
from pathlib import Path

from esnode.base.inputs.errors import BadDocument
from simulations.driver import OK, USAGE, Parser, emit
from simulations.replay import demand, node_faults, power_curves, serving, site, telemetry, training

REPLAYS = {
    "demand": demand,
    "site": site,
    "serving": serving,
    "training": training,
    "power-curves": power_curves,
    "telemetry": telemetry,
    "node-faults": node_faults,
}
"""Each module has `add_arguments(parser)` and `replay(options)`."""


def main(arguments: Sequence[str]) -> int:
    """Run one replay and return the exit code."""
    parser = Parser(prog="python -m simulations replay")
    commands = parser.add_subparsers(dest="name", required=True)
    for name, module in REPLAYS.items():
        command = commands.add_parser(name, help=(module.__doc__ or "").partition("\n")[0])
        if module is training:
            command.add_argument("file", type=Path, metavar="CASE.json", help="the GPUs and jobs")
        elif module is not serving:  # which reads several files, and names them in its errors
            command.add_argument("file", type=Path, metavar="FILE", help="CSV, plain or gzip")
        command.add_argument("--json", action="store_true", help="print the result as JSON")
        module.add_arguments(command)
    options = parser.parse_args(arguments)
    try:
        result = REPLAYS[options.name].replay(options)
    except BadDocument as error:
        source = f"{options.file}: " if "file" in options else ""
        sys.stderr.write(f"simulations: {source}{error}\n")
        return USAGE
    if options.json:
        emit(json.dumps({"schema": f"esnode.replay_{options.name.replace('-', '_')}/1"} | result))
        return OK
    rows: dict[str, object] = {}
    for key, value in result.items():
        if isinstance(value, dict):
            rows |= {f"{key}.{name}": figure for name, figure in value.items()}
        else:
            rows[key] = value
    width = max(map(len, rows))
    for key, value in rows.items():
        shown = "-" if value is None else value
        if isinstance(value, float):
            shown = f"{value:.4g}"
        emit(f"{key:<{width}}  {shown}")
    return OK
