"""Starts real agents that enforce efficiency profiles with short delays.

An efficiency profile is an operator's file of rules, such as power limits for certain GPUs.
"""

from tests.support.builders.profiles import profile_text
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until

FLAGS = (
    "--enforcement-mode=enforce", "--enforcement-interval=300ms", "--dampening-interval=1s",
    "--control-settle=1s", "--scrape-interval=1s", "--enable-ipmi=false",
)  # fmt: skip


def policy_agent(folder, *flags):
    return running_agent(folder, "--hardware=simulated:h100x2", *FLAGS, *flags)


def esnode(agent, *words, code=0):
    done = run_esnode(agent.state_dir.parent, f"--state-dir={agent.state_dir}", *map(str, words))
    assert done.returncode == code, (done.stdout, done.stderr)
    assert "Traceback" not in done.stderr
    return done.stdout + done.stderr


def write_profile(folder, *policies, **options):
    path = folder / "profile.yaml"
    path.write_text(profile_text(*policies, **options))
    return path


def apply(agent, *policies, **options):
    return esnode(agent, "apply", "-y", write_profile(agent.state_dir.parent, *policies, **options))


def wait_for_status(agent, text, seconds=60):
    wait_until(lambda: text in agent.get("/v1/policy").text, seconds=seconds, why=text)


def limits(agent):
    """The enforced power limits, lowest first."""
    samples = agent.samples("esnode_gpu_power_limit_watts")
    return sorted(samples.values())


def limits_once_read(agent):
    """Wait for both GPUs' limits and return them. An agent answers before it has read them."""
    wait_until(lambda: len(limits(agent)) == 2, seconds=60, why="both GPUs have been read")
    return limits(agent)


def wait_for_limits(agent, *watts, seconds=60):
    wait_until(lambda: limits(agent) == list(watts), seconds=seconds, why=f"limits {watts}")
