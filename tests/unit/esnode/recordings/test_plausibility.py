"""The estimate gives no verdict from readings that are not GPUs' draws in watts."""

import pytest

from esnode.recordings._log_files import LogFile
from esnode.recordings._log_table import LogOptions, LogTable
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


@pytest.mark.parametrize("node_count", [80, pytest.param(1250, marks=pytest.mark.costly)])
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

    assert len({key for key, _, _ in table.readings(lambda _: True)}) == 8 * node_count
