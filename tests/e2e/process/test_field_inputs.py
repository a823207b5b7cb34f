"""A real agent on inputs that are modelled on public bug reports."""

from tests.support.builders.host_trees import write_tree
from tests.support.fakes.metrics_servers import answer_with, serve
from tests.support.harness.agent.agents import running_agent, wait_until

FILES = {
    "proc/mdstat": (
        "Personalities : [raid5]\n"
        "md1 : broken raid5 sda1[0] sdb1[1](F) sdc1[2](F)\n"
        "      2093056 blocks super 1.2 level 5, 512k chunk, algorithm 2 [3/1] [U__]\n"
        "      \tresync=PENDING\n\nunused devices: <none>\n"
    ),
    "kernel.txt": "[   12.500000] NVRM: GPU 0000:5d:00.0: RmInitAdapter failed! (0x62:0x40:1941)\n",
    "esnode.toml": '[orchestrator]\nenabled = true\ntoken = ""\n',
}
SGLANG = """\
sglang:num_running_reqs{model_name="m",priority=""} 12
sglang:num_running_reqs{model_name="m",priority="0"} 8
sglang:num_running_reqs{model_name="m",priority="1"} 4
sglang:generation_tokens_total{model_name="m"} 70
"""
FRONTEND = 'dynamo_frontend_output_tokens_total{model="m"} 70\n'
EXPECTED = [
    ("raid_disks", 'md1",state="failed', 2),
    ("raid_disks", 'md1",state="active', 1),
    ("raid_disks_required", "md1", 3),
    ("raid_state", "broken", 1),
    ("app_requests_running", "", 12),
    ("app_tokens_total", "generation", 70),
    ("kernel_events_total", "gpu_init_failed", 1),
    ("degradation_flag", "0000:5d:00", 1),
]
"""The expected samples, as (metric, some of its labels, value)."""


def test_agent_reports_the_right_values_for_field_inputs(tmp_path):
    def is_right(metric, labels, value):
        found = agent.samples(f"esnode_{metric}")
        return [round(number) for series, number in found.items() if labels in series] == [value]

    tree = write_tree(tmp_path / "host", FILES)
    with serve(answer_with(SGLANG)) as engine, serve(answer_with(FRONTEND)) as frontend:
        flags = (
            f"--procfs-path={tree / 'proc'}", f"--kernel-log-path={tree / 'kernel.txt'}",
            "--enable-ipmi=false", "--enable-app=true",
            f"--app-metrics-url={engine}/metrics,{frontend}/metrics",
        )  # fmt: skip
        with running_agent(tmp_path, *flags, ESNODE_CONFIG=str(tree / "esnode.toml")) as agent:
            for row in EXPECTED:
                wait_until(lambda row=row: is_right(*row), seconds=30, why=str(row))
