"""Renders a proposed rack specification as commented TOML for an operator to edit."""

from fractions import Fraction

from cluster.power.ledger.commands import MILLION
from esnode.base.text import precise_percent_text
from esnode.power.budgets.proposal import RackProposal

HEAD = """\
# Rack power budget. Edit this file, then run `esnode power create --file THIS_FILE`.
# Change the rack later with `esnode power budget set`, `slot`, `margin` and `join`.
"""
TAIL = """\
# A load without an agent (switches, pumps, a machine that cannot be capped) is charged in full:
# [[slots]]
# slot = "u40"
# static = true
# watts = 400
#
# Shares are equal unless slots have a weight (weight = 2) or a percentage (share = "25%").
"""


SPARE = """\
# An empty slot reserves power for a future node. Its floor is charged from now on:
# [[slots]]
# slot = "{name}"
# floor = {floor_watts}
"""


def write_proposal(proposal: RackProposal) -> str:
    """Return the TOML text."""
    spec = proposal.spec
    _, _, rack = spec.domain_id.partition(":")
    margin = precise_percent_text(Fraction(spec.margin_ppm, MILLION))
    blocks = [
        HEAD,
        f'rack = "{rack}"\n'
        f"budget = {spec.budget_watts}  # watts; {proposal.budget_reason}\n"
        f'margin = "{margin}"  # unallocated reserve for meter error\n',
    ]
    for proposed in proposal.slots:
        slot = proposed.slot
        maximum = ""
        if proposed.maximum_watts is not None:
            maximum = f"; maximum draw {proposed.maximum_watts} W"
        blocks.append(
            "[[slots]]\n"
            f'slot = "{slot.name}"\n'
            f'node = "{slot.node}"\n'
            f"floor = {slot.floor_watts}  # {proposed.reason}{maximum}\n"
        )
    floor_watts = max(proposed.slot.floor_watts for proposed in proposal.slots)
    spare = SPARE.format(name=f"u{len(proposal.slots) + 1:02}", floor_watts=floor_watts)
    return "\n".join([*blocks, spare, TAIL])
