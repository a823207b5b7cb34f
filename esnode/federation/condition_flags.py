"""Node condition flags that are gossiped. Controller flags have the form `CAUSE:CONTROLLER`."""

OVERHEATING = "overheating"


THERMAL_SLOWDOWN = "thermal_slowdown"


OBSERVE = "observe"


RATE_LIMITED = "rate_limited"


def controller_advice(flag: str) -> str:
    """Why the controller in a flag does not act, and the remedy; empty for any other flag."""
    cause, _, name = flag.partition(":")
    if cause == RATE_LIMITED:
        return (
            f"The {name} controller would act, but exceeded control_{name}_per_hour and fell back "
            f"to observe mode. Run `esnode control resume {name}` on the node."
        )
    if cause == OBSERVE:
        irregular = {"power": "power_control", "policy": "enforcement_mode"}
        setting = irregular.get(name, f"control_{name}")
        return (
            f'The {name} controller would act, but is in observe mode. Set {setting} = "enforce" '
            '(or control_mode = "enforce" for all controllers) and restart the agent.'
        )
    return ""
