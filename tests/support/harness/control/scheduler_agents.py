"""Starts real agents that move Slurm jobs or Kubernetes pods off faulty GPUs, with short delays."""

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import NotInTime, wait_until
from tests.support.harness.control import policy_agents
from tests.support.harness.control.policy_agents import esnode
from tests.support.harness.power.power_racks import NAMES, PowerRack

FLAGS = (
    *policy_agents.FLAGS, "--control-scheduler=enforce", "--control-migration=enforce",
    "--scheduler-interval=1s", "--scheduler-migration-cooldown=1s",
)  # fmt: skip


class SlurmRack(PowerRack):
    """A rack in which agent gpu-0N runs on Slurm's node sN."""

    def __init__(self, slurm, folder, stack, *flags, names=NAMES):
        super().__init__(folder, stack, names, (*FLAGS, "--scheduler=slurm", *flags))
        self.slurm = slurm

    def start(self, name, **more):
        node = {"ESNODE_SLURM_NODE_NAME": f"s{name[-1]}"}
        return super().start(name, **self.slurm.environment, **node, **more)


def status(agent):
    return agent.get("/v1/scheduler").json()


def wait_for_text(agent, text, seconds=90):
    try:
        wait_until(lambda: text in str(status(agent)), seconds=seconds, why=text)
    except NotInTime as error:
        raise NotInTime(f"{error}\n{status(agent)}") from None


def wait_for_job(agent, job):
    wait_until(
        lambda: (job, "running") in [(one["id"], one["phase"]) for one in status(agent)["jobs"]],
        seconds=60,
        why=f"job {job}",
    )


def overheat(agent):
    esnode(agent, "simulated", "load", "0", "1.0")
    esnode(agent, "simulated", "heat", "0", "--cooling-ratio", "0.1")


def cool(agent):
    esnode(agent, "simulated", "load", "0", "0")
    esnode(agent, "simulated", "heat", "0", "--cooling-ratio", "1")


def half_upgraded_driver(folder):
    library = NvmlLibrary(folder, gpu_count=2)
    library.install("595.10")
    return library


def check_health_drains(library, drain_reason):
    """Cause each GPU fault that must drain a node, check the reason given for the drain, and repair
    it.

    `library` is the stand-in NVML library that `half_upgraded_driver` returns.
    """

    def wait_for(cause):
        wait_until(lambda: cause in drain_reason(), seconds=90, why=f"a drain for {cause}")

    wait_for("driver-mismatch")
    library.change({"field.230": 1, "clocks_event_reasons": 0x88}, gpu=0)  # a reset, and the brake
    library.load_module("595.10")
    wait_for("gpu-fault")
    library.change({"field.230": 0}, gpu=0)
    wait_for("power-brake")
    library.change({"clocks_event_reasons": 0}, gpu=0)
    wait_until(lambda: not drain_reason(), seconds=90, why="the end of the drain")
