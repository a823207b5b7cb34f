"""The capacity estimate refuses a log whose numbers are not plausible as GPUs' draws in watts."""

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.power.recordings.log_files import LogFile
from esnode.power.recordings.log_table import LogOptions, LogTable
from esnode.power.recordings.logs import LogSource
from esnode.power.recordings.metrics import Quantity
from esnode.power.recordings.rack import RackOptions, RecordedRack
from esnode.power.recordings.series import SeriesSet
from tests.support.builders.power_logs import estimate_of, run_on

START = 1_790_000_010


def wide_log(names, watts_at, steps=240):
    rows = (
        ",".join(map(str, [START + 15 * step, *[watts_at(step)] * len(names)]))
        for step in range(steps)
    )
    return {"log.csv": "\n".join([",".join(["timestamp", *names]), *rows, ""]).encode()}


def busy_quarter(idle, busy):
    return lambda step: busy if step % 4 == 0 else idle


@pytest.mark.parametrize(
    ("names", "watts_at", "options", "cause"),
    [
        (["n1_watts", "n2_watts", "total_watts"], busy_quarter(2300, 6400), [], "whole nodes"),
        (["n1_watts", "n2_watts"], busy_quarter(600, 1400), ["power=n1_watts"], "whole nodes"),
        (["server_power", "fans"], busy_quarter(600, 1400), ["power=server_power"], "whole nodes"),
        (["PSU 1", "PSU 2"], busy_quarter(300, 700), [], "whole nodes"),
        (["power_1", "power_2"], busy_quarter(1200, 6400), [], "whole nodes"),
        (["gpu0_power", "gpu1_power"], busy_quarter(900, 2600), [], "whole nodes"),
        (["gpu0_power", "gpu1_power"], busy_quarter(2500, 350_000), [], "milliwatts"),
        (["power_1", "power_2"], busy_quarter(2.3, 6.4), [], "kilowatts"),
    ],
)
def test_doubtful_log_is_refused_with_its_likely_cause(tmp_path, names, watts_at, options, cause):
    columns = [f"--columns={option}" for option in options]

    with pytest.raises(AssertionError, match=f"esnode: .*{cause}"):
        run_on(tmp_path, wide_log(names, watts_at), "--budget=9kW", *columns)


@pytest.mark.parametrize(("unit", "factor"), [("[mW]", 1000), ("[kW]", 0.001)])
def test_advised_unit_gives_the_estimate_of_watts(tmp_path, unit, factor):
    def highest(folder, suffix, scale):
        names = [f"gpu{index}_power {suffix}" for index in (0, 1)]
        files = wide_log(names, busy_quarter(100 * scale, 500 * scale))
        return estimate_of(tmp_path / folder, files)["recording"]["highest_watts"]

    assert highest("scaled", unit, factor) == highest("plain", "[W]", 1)


def test_rare_spike_is_dropped_with_a_warning_about_the_highest_draw(tmp_path):
    files = wide_log(["gpu0_power"], lambda step: 7000 if step == 99 else 100 + step)

    assert any("7,000 W" in line for line in estimate_of(tmp_path, files)["warnings"])


def test_chosen_column_names_the_other_draws(tmp_path):
    files = wide_log(["left_watts", "right_watts"], lambda step: 100 + step)

    warnings = estimate_of(tmp_path, files, "--columns=power=left_watts")["warnings"]

    assert any("not right_watts" in line for line in warnings)


@pytest.mark.parametrize("node_count", [80, pytest.param(1250, marks=pytest.mark.slow)])
def test_wide_log_with_full_labels_is_read(tmp_path, node_count):
    names = [
        f'"DCGM_FI_DEV_POWER_USAGE{{DCGM_FI_DRIVER_VERSION=""580.95.05"", Hostname=""n{node}"", '
        f'UUID=""GPU-{node:08x}-0d4e-4c6b-9a7f-{gpu:012x}"", device=""nvidia{gpu}"", '
        f'gpu=""{gpu}"", job=""dcgm"", modelName=""NVIDIA H100 80GB"", rack=""r{node // 4}""}}"'
        for node in range(node_count)
        for gpu in range(8)
    ]
    path = tmp_path / "log.csv"
    path.write_bytes(wide_log(names, lambda step: 100 + step, steps=3)["log.csv"])

    table = LogTable(LogFile(str(path), lambda: path.open("rb")), LogOptions())

    assert len({key for key, _, _ in table.readings(lambda *_: True)}) == 8 * node_count


def long_log(header, cells_at):
    rows = (
        f"{START + 15 * step},n{node},{cells_at(step)}" for step in range(240) for node in (0, 1)
    )
    return {"log.csv": "\n".join([f"timestamp,hostname,{header}", *rows, ""]).encode()}


def rack_of(folder, files, highest_watts=700):
    """Read a log without the costly estimate."""
    path = folder / "log.csv"
    path.write_bytes(files["log.csv"])
    logs, series = [LogFile(str(path), lambda: path.open("rb"))], SeriesSet()
    LogSource(logs, LogOptions(), (0, 2000 * START), lambda _: None).read(series)
    return RecordedRack(series, RackOptions(gpu_lowest_watts=200, gpu_highest_watts=highest_watts))


def small_server(step):
    return 900 + 3 * step


@pytest.mark.parametrize(
    "files",
    [
        long_log("watts", small_server),
        long_log("name,power", lambda step: f"web,{small_server(step)}"),
        wide_log(["power_1", "power_2"], small_server),
    ],
)
@pytest.mark.parametrize("highest", [450, 1700])
def test_small_servers_are_not_taken_for_gpus(tmp_path, files, highest):
    with pytest.raises(AssertionError, match=r"nothing in the log says.*whole nodes"):
        run_on(tmp_path, files, f"--gpu-max={highest}")


@pytest.mark.parametrize("column", ["gpu_watts", "power.draw [W]"])
def test_large_gpus_are_accepted_if_the_log_names_them(tmp_path, column):
    files = long_log(column, lambda step: 900 + step)

    assert list(rack_of(tmp_path, files, 1200).nodes) == ["n0", "n1"]


def test_draw_that_may_be_a_node_or_a_gpu_gets_a_warning(tmp_path):
    warnings = rack_of(tmp_path, long_log("watts", lambda step: 300 + step)).warnings()

    assert any("If these are whole nodes" in line for line in warnings)


def test_readings_well_above_the_stated_maximum_are_refused(tmp_path):
    with pytest.raises(AssertionError, match=r"highest limit, 450 W \(--gpu-max\).*whole nodes"):
        run_on(tmp_path, wide_log(["gpu0_power"], busy_quarter(200, 700)), "--gpu-max=450")


def test_readings_well_above_the_known_maximum_are_refused(tmp_path):
    files = long_log("name,power", lambda step: f"NVIDIA H100 80GB HBM3,{900 + step}")
    (tmp_path / "log.csv").write_bytes(files["log.csv"])
    words = ["power", "capacity", "--budget=25kW", f"--file={tmp_path / 'log.csv'}"]

    result = CliRunner().invoke(cli, words)

    assert result.exit_code != 0
    assert "highest limit, 700 W" in result.stderr


@pytest.mark.parametrize("draw", [350_000, 0.35])
def test_advice_about_the_unit_says_to_replace_it(tmp_path, draw):
    with pytest.raises(AssertionError, match="in place of any other unit"):
        run_on(tmp_path, long_log("power.draw [W]", lambda _: draw))


@pytest.mark.parametrize("column", ["power.limit", "power.max_limit"])
@pytest.mark.parametrize(("limit", "units"), [(700_000, ["[mW]"]), (0.7, ["[kW]"]), (700, [])])
def test_limit_in_another_unit_gets_a_warning(tmp_path, column, limit, units):
    files = long_log(f"power.draw [W],{column} [W]", lambda step: f"{300 + step},{limit}")

    warnings = " ".join(rack_of(tmp_path, files).warnings())

    assert [unit for unit in ("[mW]", "[kW]") if unit in warnings] == units


@pytest.mark.parametrize(("quantity", "warns"), [(Quantity.INFO, False), (Quantity.LIMIT, True)])
def test_value_of_an_info_series_is_not_taken_for_a_limit_in_kilowatts(quantity, warns):
    series = SeriesSet()

    series.add(quantity, {"Hostname": "n1", "gpu": "0"}, [(1000 * START, 1.0)])

    assert bool(series.warnings) is warns


def tray_estimate(folder, watts, limit_cell, *options):
    """Run the estimate on four GPUs of a model that the catalogue lacks."""
    rows = (
        f"{START + 15 * step},{gpu},NVIDIA Graphics Device,{watts - step % 7 * 40},{limit_cell}\n"
        for step in range(40)
        for gpu in range(4)
    )
    (folder / "n1.csv").write_text("timestamp,index,name,power.draw,power.limit\n" + "".join(rows))
    words = ["power", "capacity", f"--file={folder}/n1.csv", "--budget=16kW", "--add=0"]
    return CliRunner().invoke(cli, [*words, *options])


@pytest.mark.parametrize(
    ("limit_cell", "options"),
    [("2300", ()), ("", ("--gpu-max=2300",)), ("", ("--recorded-limit=2300",))],
)
def test_recorded_or_given_limit_admits_the_readings_of_a_large_gpu(tmp_path, limit_cell, options):
    result = tray_estimate(tmp_path, 2280, limit_cell, *options)

    assert result.exit_code == 0, result.stderr
    assert "Read 1 node with 4 GPUs" in result.stdout


@pytest.mark.parametrize(("watts", "limit_cell"), [(2280, ""), (2280, "700"), (6000, "2300")])
def test_readings_far_above_any_known_limit_are_still_refused(tmp_path, watts, limit_cell):
    assert "look like whole nodes" in tray_estimate(tmp_path, watts, limit_cell).stderr


@pytest.mark.parametrize(("seconds", "inlet_watts"), [(30, (500 + 522) / 0.92), (900, 875)])
def test_meter_is_fitted_only_to_a_record_that_outlasts_its_delay(seconds, inlet_watts):
    times = range(0, seconds, 5)
    series = SeriesSet()
    labels = {"host": "n1", "gpu": "0", "modelName": "NVIDIA H100 80GB HBM3"}
    series.add(Quantity.DRAW, labels, [(1000 * (START + at), 522) for at in times])
    series.add_meter(labels, [(1000 * (START + at), 560 if at < 25 else 875) for at in times])

    base_watts, slope = RecordedRack(series, RackOptions()).nodes["n1"].demand.meter

    assert base_watts + slope * 522 == pytest.approx(inlet_watts, rel=0.01)
