"""Set a rack's power budget, and wait until it is enforced: set_budget.py RACK WATTS."""

import sys

from esnode.sdk import Agent, EsnodeError, Operator


def main(rack: str, watts: int) -> None:
    """Find the agent and the keys as the `esnode` command does; ESNODE_SOCKET can be ssh://HOST."""
    with Agent.connect() as agent:
        operator = Operator(agent)
        plan = operator.plan_budget(rack, watts)
        print(plan)
        operator.apply(plan, timeout_seconds=60, on_progress=print)
        print(f"{rack} enforces a budget of {watts:,} W")


if __name__ == "__main__":
    if len(sys.argv) != 3 or not sys.argv[2].isdecimal():
        sys.exit("usage: set_budget.py RACK WATTS")
    try:
        main(sys.argv[1], int(sys.argv[2]))
    except EsnodeError as error:
        sys.exit(f"set_budget.py: {error}")
