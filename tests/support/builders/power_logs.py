"""One generated history of GPU power, written as each tool writes it."""

import bz2
import gzip
import io
import json
import lzma
import random
import tarfile
import zipfile
from datetime import UTC, datetime

from click.testing import CliRunner

from esnode.cli import cli

SMI = "timestamp, index, power.draw [W]", "{at:%Y/%m/%d %T}.000, {g}, {w}.00 W"


class History:
    """Two or three nodes, read every 15 s across midnight."""

    def __init__(self, seed, start=1_790_035_080):
        rng = random.Random(seed)
        self.nodes = [f"node-0{number}" for number in range(1, rng.randint(3, 4))]
        self.gpus = range(rng.choice((1, 2, 4)))
        self.times = [
            datetime.fromtimestamp(start + 15 * n, UTC) for n in range(rng.randint(10, 20))
        ]
        self.rows = [
            (at, n, g, rng.randint(70, 700))
            for at in self.times
            for n in self.nodes
            for g in self.gpus
        ]

    def long(self, header, row, keep=lambda at, node: True):
        rows = (
            row.format(at=at, s=int(at.timestamp()), n=n, g=g, w=w)
            for at, n, g, w in self.rows
            if keep(at, n)
        )
        return "\n".join([header, *rows, ""]).lstrip("\n").encode()

    def per_node(self, header, row, name="{n}.csv", pack=bytes):
        """Return one log file per node. An `{at}` in `name` also splits each log by time."""
        names = {name.format(n=n, at=at) for at, n, _, _ in self.rows}
        return {
            one: pack(self.long(header, row, lambda at, n, one=one: name.format(n=n, at=at) == one))
            for one in names
        }

    def wide(self, legend):
        names = (legend.format(n=n, g=g) for n in self.nodes for g in self.gpus)
        rows = [
            [f"{t:%F %T}", *(str(w) for at, _, _, w in self.rows if at == t), "ok"]
            for t in self.times
        ]
        return "\n".join(map(",".join, [["Time", *names, "Note"], *rows])).encode()


def _zip(history):
    with zipfile.ZipFile(data := io.BytesIO(), "w") as archive:
        for name, content in history.per_node(*SMI).items():
            archive.writestr(name, content)
    return ({"logs.zip": data.getvalue()},)


def _tar(history):
    with tarfile.open(fileobj=(data := io.BytesIO()), mode="w:gz") as archive:
        for name, content in history.per_node(*SMI).items():
            member = tarfile.TarInfo(f"./logs/{name}")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return ({"logs.tar.gz": data.getvalue()},)


def _each(header, row, *options, **more):
    return lambda history: (history.per_node(header, row, **more), *options)


def _one(header, row, *options):
    return lambda history: ({"all.log": history.long(header, row)}, *options)


FORMS = {
    "nvidia-smi": _each(*SMI),
    "gzip": _each(*SMI, name="{n}.csv.gz", pack=gzip.compress),
    "bzip2": _each(*SMI, name="{n}.csv.bz2", pack=bz2.compress),
    "xz": _each(*SMI, name="{n}.log.xz", pack=lzma.compress),
    "UTF-16": _each(*SMI, pack=lambda data: data.decode().encode("utf-16")),
    "zip": _zip,
    "tar": _tar,
    "daily files": _each(*SMI, name="logs/{n}-{at:%F}.csv"),
    "rotated": _each(*SMI, name="{n}.log.{at:%d}"),
    "a folder for each node": _each(*SMI, name="{n}/power.csv"),
    "no index": _each("timestamp, power.draw [W], pstate", "{at:%Y/%m/%d %T}.00{g}, {w} W, P0"),
    "no header": _each("", "{at:%Y/%m/%d %T}.000, {w}.00 W, 98 %"),
    "named columns": _each("", "{g}, 55, {w}, {s}", "--columns=gpu,,power,time"),
    "renamed columns": _one("a;b;c;d", "{s};{n};{g};{w}", "--columns=time=a,node=b,gpu=c,power=d"),
    "UUID": _each("uuid, power.draw.instant [W], timestamp", "GPU-{n}-{g}, {w}, {s}000"),
    "bus": _each("timestamp, pci.bus_id, power.draw", "{at:%d/%m/%Y %T}, 00000000:0{g}:00.0, {w}"),
    "milliwatts": _one("Date\tTime\tHost\tGPU\tPower (mW)", "{at:%F\t%T}\t{n}\t{g}\t{w}000"),
    "time format": _each("time,gpu,watts", "{at:%b %d %Y %T},{g},{w}", "--time-format=%b %d %Y %X"),
    "amd-smi": _each("timestamp,gpu,power_usage,hotspot_temperature", "{s},{g},{w},50"),
    "GPU-Z": _each("Date , GPU , GPU Chip Power Draw [W] ,\0 0 , 0 ,", "{at:%F %T} , {g} , {w} ,"),
    "spaces": _each("timestamp gpu power", "{at:%F %T}  {g}  {w} W"),
    "dmon -o DT": _each(
        "#Date       Time        gpu    pwr  gtemp  mtemp",
        "#YYYYMMDD   HH:MM:SS    Idx      W      C      C\n {at:%Y%m%d   %T}  {g}  {w}  48  -",
    ),
    "dmon -o T": _each("#Time   gpu  pwr\n#HH:MM:SS  Idx  W", " {at:%T}  {g}  {w}"),
    "dmon": _each("# gpu  pwr  gtemp\n# Idx  W  C", "   {g}  {w}  -", "--interval=15s"),
    "dmon through pdsh": _one("node-01: #Time  gpu  pwr", "{n}:  {at:%T}  {g}  {w}"),
    "dcgmi dmon": _each("#Entity   POWER\nID         W", "GPU {g}     {w}.000", "--interval=15"),
    "only draws": lambda h: _each(
        "power.draw [W]", "{w} W", "--interval=15", f"--gpus={len(h.gpus)}"
    )(h),
    "JSON lines": _one("", '{{"ts": {s}, "node": "{n}", "gpu": {g}, "power_w": {w}}}'),
    "Grafana rows": _one("Series,Time,Value", "{n} GPU {g},{at:%FT%TZ},{w}"),
    "Grafana columns": lambda history: ({"panel.csv": history.wide("{n} GPU {g}")},),
}
"""The log formats. Each function returns its files, followed by the options that they need."""


def run_on(folder, files, *options):
    """Run `esnode power capacity` on these log files, passed as a shell would expand `--file *`."""
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    paths = sorted({str(folder / name.partition("/")[0]) for name in files})
    words = ["power", "capacity", "--budget=5.5kW", "--gpu-min=200", "--gpu-max=700", "--add=0"]
    words += ["--file", *paths] if paths else []
    result = CliRunner().invoke(cli, [*words, *options], catch_exceptions=False)
    assert result.exit_code == 0, result.stderr
    return result.stdout


def estimate_of(folder, files, *options):
    return json.loads(run_on(folder, files, "--json", *options))


def result_of(document):
    """Return the parts of a capacity estimate that must be the same for every log format."""
    nodes = [(node["node"], node["gpus"], node["coverage_ratio"]) for node in document["demand"]]
    draws = [one["watts"] for one in document["recording"]["highest_draws"]]
    return nodes, draws, document["rows"], document["outlook"]


def busy_estimate(folder, gpus, budget_watts):
    """Return the capacity estimate for one busy node, with default options.

    `gpus` has each GPU's name, and the watts that are both its draw and its limit.
    """
    rows = (
        f"{1_790_000_010 + 15 * step},{index},{name},{watts},{watts}\n"
        for step in range(8)
        for index, (name, watts) in enumerate(gpus)
    )
    (folder / "n1.csv").write_text("timestamp,index,name,power.draw,power.limit\n" + "".join(rows))
    words = [f"--file={folder}/n1.csv", f"--budget={budget_watts}", "--add=0", "--json"]
    result = CliRunner().invoke(cli, ["power", "capacity", *words], catch_exceptions=False)
    assert result.exit_code == 0, result.stderr
    return json.loads(result.stdout)["rows"][0]
