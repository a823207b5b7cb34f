"""Whether Slurm signals every process follows from `scontrol` and from `cgroup.conf`."""

import random

import pytest

from esnode.jobs.hook.esnode_hook import slurm_signals
from esnode.jobs.hook.esnode_hook.slurm_signals import may_signal_children, may_signal_every_process
from tests.support.harness.jobs.wrapped_training import DEFAULT_SLURM, slurm_variables

OPTION = "SignalChildrenProcesses"
OTHER_LINES = ("ConstrainCores=yes", "", f"# {OPTION}=yes", f"CgroupPlugin=autodetect #{OPTION}=1")


@pytest.mark.parametrize("seed", range(40))
def test_option_is_found_however_and_wherever_it_is_written(tmp_path, seed):
    draw = random.Random(seed)
    is_set = seed % 2 == 0
    value = draw.choice(["yes", "true", "up", "1"] if is_set else ["no", "false", "down", "0"])
    words = [OPTION, draw.choice(["=", " = ", "=\\\n"]), draw.choice([value, f'"{value}"'])]
    line = "".join(draw.choice([str, str.lower, str.upper])(word) for word in words)
    line = draw.choice(["", "\t", "ConstrainDevices=no "]) + line + draw.choice(["", " # no", "\r"])
    (tmp_path / "parts").mkdir()
    for name in [*(f"parts/{depth}.conf" for depth in range(draw.randint(0, 3))), "cgroup.conf"]:
        lines = [line, *draw.choices(OTHER_LINES, k=3)]
        draw.shuffle(lines)
        (tmp_path / name).write_text("\n".join(lines))
        line = f"{draw.choice(['Include', 'include'])} {draw.choice([name, tmp_path / name])}"

    assert may_signal_children(tmp_path) == is_set


@pytest.mark.parametrize("included", ["missing.conf", "%c.conf", "*.conf", "folder", "link"])
def test_file_that_cannot_be_read_may_set_the_option(tmp_path, included):
    (tmp_path / "folder").mkdir()
    (tmp_path / "link").symlink_to("nowhere")
    (tmp_path / "cgroup.conf").write_text(f"Include {included}\n")

    assert may_signal_children(tmp_path)


def test_cycle_of_includes_ends(tmp_path):
    (tmp_path / "cgroup.conf").write_text(f"Include ../{tmp_path.name}/cgroup.conf\n")

    assert not may_signal_children(tmp_path)


@pytest.mark.parametrize("is_set", [False, True])
@pytest.mark.parametrize("source", ["variable", "scontrol", "default", "none"])
def test_file_is_found_beside_slurms_configuration(tmp_path, monkeypatch, source, is_set):
    def config(place):
        return tmp_path / ("slurm" if place == source else "missing") / "slurm.conf"

    shown = f"{DEFAULT_SLURM}\nSLURM_CONF              = {config('scontrol')}"
    variables = slurm_variables(tmp_path, shown, f"{OPTION}=yes" if is_set else None)
    monkeypatch.setenv("PATH", variables["PATH"])
    monkeypatch.setenv("SLURM_CONF", str(config("variable")))
    monkeypatch.setattr(slurm_signals, "_DEFAULT_CONFIGS", [str(config("default"))])

    assert may_signal_every_process() == (is_set or source == "none")
