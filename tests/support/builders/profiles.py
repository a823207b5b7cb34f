"""Builds efficiency profiles for tests.

An efficiency profile is an operator's file of rules, such as power limits for certain GPUs.
"""

import yaml

from esnode.control.policy.parser import parse_profile

HOT = "gpu_temp_celsius > 80"
ALWAYS = "gpu_temp_celsius > 1"
BUSY = "gpu_utilization > 50"


def policy(when, action, *, name="rule", duration=None, **parameters):
    target, _, condition = when.partition(" ")
    fields = {"name": name, "target": target, "condition": condition, "duration": duration}
    given = {key: value for key, value in fields.items() if value}
    return given | {"action": {"type": action, "parameters": parameters}}


def profile_text(*policies, name="test", **selectors):
    header = {"apiVersion": "v1", "kind": "EfficiencyProfile", "metadata": {"name": name}}
    return yaml.safe_dump(header | {"selectors": selectors, "policies": list(policies)})


def rule(*arguments, **options):
    return parse_profile(profile_text(policy(*arguments, **options))).rules[0]
