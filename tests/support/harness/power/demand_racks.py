"""A small simulated rack that follows a given demand."""

from esnode.drivers.simulated.demand_traces import read_demand_trace
from simulations.power.trace_rack import TraceRack, node_watts

HEADER = "seconds,a:0:j1,a:1:j2,b:0:j3,b:1:j4\n"
STATIC_WATTS = 450


def rack_of(folder, demand):
    """Two nodes with two GPUs each. `demand` gives the four draws for each second."""
    rows = (f"{at},{','.join(map(str, demand(at)))}\n" for at in range(90))
    (folder / "trace.csv").write_text(HEADER + "".join(rows))
    budget_watts = round(2 * node_watts(2, STATIC_WATTS) / 0.97)
    rack = TraceRack(read_demand_trace(folder / "trace.csv"), budget_watts)
    rack.world.run_until(10)
    return rack, next(iter(rack.nodes.values()))
