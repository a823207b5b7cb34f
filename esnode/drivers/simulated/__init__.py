"""Simulated GPU node, a supported way to run the agent without GPUs.

`parts` lists the models and `machine` the state, which `changes` and `physics` advance and `store`
persists. `driver` serves the agent, and `truth` serves independent checkers.
"""

from esnode.drivers.simulated.driver import SimulatedGpus

__all__ = ["SimulatedGpus"]
