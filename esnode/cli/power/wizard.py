"""The prompts of `esnode power create --wizard`."""

import sys
from collections.abc import Callable
from fractions import Fraction
from typing import TYPE_CHECKING

import click

from cluster.base.structs import replace
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.commands import MILLION, NAME_CHARACTERS_MAX
from esnode.base.text import precise_percent_text, watts_text
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import note
from esnode.power.budgets.genesis import check_new
from esnode.power.budgets.genesis_file import RackSpec, SlotSpec
from esnode.power.budgets.proposal import propose, read_local_bounds
from esnode.power.budgets.quantities import BadQuantity, read_part, read_watts, read_weight

if TYPE_CHECKING:
    from esnode.sdk.base.context import PowerContext


def run_wizard(context: PowerContext, rack: str | None) -> RackSpec:
    """Run the wizard; exit if there is no terminal."""
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        fail("--wizard needs a terminal; use --propose and --file instead", code=EXIT_USAGE)
    return prompt_rack_spec(context, rack)


def prompt_rack_spec(context: PowerContext, rack: str | None) -> RackSpec:
    """Prompt for every field of a rack file."""
    rack_name = rack or _ask("Rack", _text, str(context.power["rack"]))
    check_new(rack_domain_id(rack_name), context.all_domain_configs, context.racks)
    proposal = propose(rack_name, context.machines, read_local_bounds(context.power))
    highest = proposal.spec.budget_watts
    note(
        "\nEnter the capacity of the rack's feed, in watts. Its nodes could draw "
        f"{watts_text(highest)} at once."
    )
    budget = _ask("Budget", read_watts, str(highest))
    margin = _ask("Margin for meter error", _margin, "3%")
    note(
        "\nA slot's floor is its machine's idle draw at the lowest power limits. It is "
        "always\nreserved: too high costs performance, too low can exceed the budget."
    )
    slots = []
    for proposed in proposal.slots:
        note(f"\n{proposed.machine.name}: {proposed.reason}")
        name = _ask("  Slot (or - to leave the node out)", _slot_name, proposed.slot.name)
        if name == "-":
            continue
        floor = _ask("  Floor", read_watts, str(proposed.slot.floor_watts))
        slots.append(replace(proposed.slot, name=name, floor_watts=floor))
    slots = _ask_weights(slots)
    slots += _ask_other_slots(
        "static load (switch, pump, a machine that cannot be capped)", is_static=True
    )
    slots += _ask_other_slots("empty slot to reserve for a future machine", is_static=False)
    return RackSpec(
        domain_id=rack_domain_id(rack_name),
        budget_watts=budget,
        margin_ppm=int(margin * MILLION),
        slots=tuple(slots),
    )


def _ask_weights(slots: list[SlotSpec]) -> list[SlotSpec]:
    """Prompt for the initial share weights."""
    if len(slots) < 2 or click.confirm("\nBegin with equal shares?", default=True, err=True):
        return slots
    return [
        replace(slot, weight=_ask(f"  Weight of {slot.node}", read_weight, "1")) for slot in slots
    ]


def _ask_other_slots(what: str, *, is_static: bool) -> list[SlotSpec]:
    """Prompt for any number of slots without a node."""
    slots: list[SlotSpec] = []
    question = f"\nIs there one more {what}?"
    while click.confirm(question, default=False, err=True):
        name = _ask("  Slot", _slot_name, None)
        watts = _ask("  Watts, at most" if is_static else "  Floor", read_watts, None)
        slots.append(SlotSpec(name=name, floor_watts=watts, is_static=is_static))
    return slots


def _ask[T](question: str, read: Callable[[object], T], proposed: str | None) -> T:
    """Prompt until `read` accepts the answer. `proposed` is the default."""
    while True:
        answer = click.prompt(question, default=proposed, err=True, type=str)
        try:
            return read(answer)
        except BadQuantity as error:
            note(f"  the value {error}")


def _text(value: object) -> str:
    return str(value).strip()


def _slot_name(value: object) -> str:
    name = str(value).strip()
    if not 0 < len(name) <= NAME_CHARACTERS_MAX or not name.isprintable():
        raise BadQuantity(f"needs a name of at most {NAME_CHARACTERS_MAX} characters")
    return name


def _margin(value: object) -> Fraction:
    margin = read_part(value)
    if margin > Fraction(1, 2):
        raise BadQuantity(
            f"is {precise_percent_text(margin)}; the margin can be at most half of the budget"
        )
    return margin
