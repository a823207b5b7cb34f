"""Slurm's text formats, including the spellings of releases that the end-to-end tests lack."""

import random
from contextlib import suppress

import pytest

from esnode.control.schedulers.model import SchedulerError
from esnode.control.schedulers.slurm import client
from esnode.control.schedulers.slurm.comments import (
    Marker,
    Phase,
    parse_options,
    read_marker,
    with_marker,
)
from esnode.control.schedulers.slurm.records import NodeRecord, allocated_gpus, count_gpus, expand
from esnode.control.schedulers.slurm.signals import choose_signal
from tests.support.harness.programs import write_program


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("gpu:8", 8), ("gres:gpu:2", 2), ("gres/gpu:h100:4", 4), ("gres/gpu=4", 4), ("", 0),
        ("gpu:a100:4(S:0-1),gpu:1g.10gb:7(S:0,2),shard:64", 11), ("gpu:(null):2(IDX:0,3)", 2),
        ("gpu:h100:0(IDX:N/A),gpumem:80", 0), ("gpu:4090:2", 2),
    ],
)  # fmt: skip
def test_gpus_are_counted_from_gres_strings(text, count):
    assert count_gpus(text) == count


def test_each_node_finds_its_own_gpus():
    details = (
        "     Nodes=g[01-02] CPU_IDs=0-7 Mem=64 GRES=gpu:h100:3(IDX:0-1,5),nic:1(IDX:7)\n"
        "     Nodes=g03 CPU_IDs=0,2 Mem=64 GRES=\n"
    )
    assert [allocated_gpus(details, node) for node in ("g02", "g03", "g1")] == [(0, 1, 5), (), None]


@pytest.mark.parametrize(
    ("state", "is_out"),
    [
        ("idle+cloud+powered_down", False), ("mixed+power_down", False), ("mixed+planned", False),
        ("down+not_responding", True), ("idle+invalid_reg", True),
        ("allocated+drain+reboot_requested", True),
    ],
)  # fmt: skip
def test_foreign_node_states_are_not_our_drain(state, is_out):
    node = NodeRecord(name="n", state=state, reason="esnode: gpu-fault: x", weight=1, cpus="")
    assert (node.own_drain, bool(node.foreign_drain)) == ("", is_out)


@pytest.mark.parametrize("hosts", ["n[0-99999999999]", "[0-999][0-999]", "n" + "[0-99998]" * 500])
def test_a_huge_host_list_is_refused(hosts):
    with pytest.raises(SchedulerError, match="more than"):
        expand(hosts)


@pytest.mark.parametrize(
    ("comment", "expected"),
    [
        ("not-esnode:migrate", (None, "", 0)),
        ("run 7; ESNODE:Migrate", (True, "USR1", 30)),
        ("esnode:migrate=no", (False, "", 0)),
        ("esnode:migrate,esnode:signal=none", (True, "", 0)),
        ("esnode:signal=sigusr2\nesnode:grace=2m", (None, "USR2", 120)),
    ],
)
def test_job_comment_options_are_parsed(comment, expected):
    options = parse_options(comment)
    name = choose_signal(options.signal, "", has_steps=False).name if options.handles_signal else ""
    assert (options.migrate, name, options.grace_seconds) == expected


@pytest.mark.parametrize(
    ("comment", "script", "expected"),
    [
        ("", "#SBATCH --signal=B:USR2@60\nsrun fit", "SIGUSR2 to the batch shell"),
        ("", "#SBATCH -N2 --signal 'SIGUSR1@90'\ntrap save USR1", "SIGUSR1 to the job steps"),
        ("", "#SBATCH --signal=HUP\n\n#SBATCH --signal=RB:15", "SIGTERM to the batch shell"),
        ("", "##SBATCH --signal=HUP\nls\n#SBATCH --signal=INT", "SIGUSR1 to the job steps"),
        ("", "#SBATCH --signal=KILL\ntrap '\n save\n' SIGUSR1", "SIGUSR1 to the batch shell"),
        ("", "trap clean EXIT\nsrun fit", "SIGUSR1 to the job steps"),
        ("esnode:signal=b:hup", "#SBATCH --signal=USR2", "SIGHUP to the batch shell"),
    ],
)
def test_the_signal_goes_where_the_job_expects_it(comment, script, expected):
    assert str(choose_signal(parse_options(comment).signal, script, has_steps=True)) == expected


@pytest.mark.parametrize("text", ["migrat", "grace=1h", "grace", "migrate esnode:migrate=no"])
def test_bad_options_are_named(text):
    with pytest.raises(SchedulerError, match=r"'esnode:.*' in the job's comment"):
        parse_options(f"esnode:{text}")


def test_random_text_never_breaks_a_parser_or_a_marker():
    rng, marker = random.Random(1), Marker(Phase.HELD, "gpu-1.lab", 2, 3, "gpu-1.lab", "")
    words = [
        "esnode:",
        "grace=",
        "migrate",
        "\n Nodes=n",
        " CPU_IDs= Mem= GRES=gpu(IDX:",
        *"[]-,19) é",
    ]
    for _ in range(2000):
        text = "".join(rng.choices(words, k=rng.randrange(9)))
        assert read_marker(with_marker(text, marker)) == marker
        assert with_marker(with_marker(text, marker), None) == text
        allocated_gpus(text, "n")
        choose_signal(None, f"#SBATCH --signal={text}", has_steps=True)
        with suppress(SchedulerError):
            parse_options(text)


@pytest.mark.parametrize(
    ("script", "message"),
    [("exec sleep 60", "timed out"), ("echo surprise", "cannot parse"), (None, "slurm_bin_path")],
)
async def test_a_broken_command_is_reported(tmp_path, monkeypatch, script, message):
    if message == "timed out":
        monkeypatch.setattr(client, "COMMAND_SECONDS", 0.2)
    if script:
        write_program(tmp_path, script, "sinfo")
    with pytest.raises(SchedulerError, match=message):
        await client.SlurmClient(str(tmp_path), {}).rows(NodeRecord, "sinfo")
