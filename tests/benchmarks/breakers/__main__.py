"""`python -m tests.benchmarks.breakers`: do the budgets protect every breaker, and use it fully?

Each generated site is written as a site file, from which esnode derives its budgets. For each
breaker, a linear programme finds the worst caps that those budgets allow, and an AC (phasor)
calculation gives the current. The exit code is 1 if esnode reports no fault for an unprotected
breaker, or if stating a further breaker raises a budget.
"""

import argparse
import sys
import time
from dataclasses import replace
from itertools import count, filterfalse, islice
from statistics import median

from simulations.phasors.catalog import PDUS
from simulations.phasors.wiring import rotated
from tests.benchmarks.breakers.measures import (
    ROUNDING_RATIO,
    binding_ratios,
    even_racks,
    measure,
    stated_by_cords,
)
from tests.benchmarks.breakers.planning import plan_site
from tests.benchmarks.breakers.site_text import site_text
from tests.benchmarks.breakers.sites import Load, Rack, Site, generate, outlets_in_turn

TARGET_RATIO = 0.9
RACKS_PER_BUSWAY = 10
NODES_PER_RACK = 8


def report_sites(first_seed, site_count):
    """Print the figures of `site_count` accepted sites; return whether they meet the targets."""
    results = []
    refused_count = 0
    for result in map(measure, count(first_seed)):
        if len(results) == site_count:
            break
        refused_count += bool(result.refusal)
        results += [] if result.refusal else [result]
    ratios = [ratio for result in results for ratio, _ in result.protected]
    problems = [
        f"seed {result.seed}: {name} carries {ratio:.1%} of its bound"
        for result in results
        for ratio, name in result.protected
        if ratio > ROUNDING_RATIO
    ]
    rises = [f"seed {result.seed}: {rise}" for result in results for rise in result.rises]
    faulty = [result for result in results if result.has_fault]
    overloaded = [
        result for result in faulty if any(ratio > ROUNDING_RATIO for ratio, _ in result.exposed)
    ]
    print(f"{len(results):,} sites; esnode refused {refused_count} others")
    print(
        f"breakers above their bound without a fault: {len(problems)} of {len(ratios):,}; the "
        f"highest is at {max(ratios, default=0):.2%}"
    )
    print(f"sites with a fault: {len(faulty)}; {len(overloaded)} of them can overload a breaker")
    comparison_count = sum(result.comparison_count for result in results)
    print(f"budgets that rise with a breaker: {len(rises)} in {comparison_count:,} comparisons")
    losses = [one.merging_loss_ratio for one in results if one.merging_loss_ratio is not None]
    print(
        f"sites with merged ledgers: {len(losses)}; they lose {median(losses or [0]):.0%} of their "
        f"power in the median, and at most {max(losses, default=0):.0%}"
    )
    for line in islice((*problems, *rises), 20):
        print(f"! {line}")
    return not (problems or rises)


def report_even_racks():
    racks = list(even_racks())
    by_cords = [stated_by_cords(rack) for rack in racks]
    groups = {
        "In turn, one cord": [rack for rack in racks if rack.cords == (1, 0)],
        "In turn, spare supplies, two or three PDUs": [one for one in racks if one.pdus != "a"],
        "In turn, spare supplies, one PDU": [
            rack for rack in racks if rack.pdus == "a" and rack.cords != (1, 0)
        ],
        "Only `cords`, with a cord on every bank": list(filter(_uses_every_bank, by_cords)),
        "Only `cords`, otherwise": list(filterfalse(_uses_every_bank, by_cords)),
    }
    print("\n| Wiring | Racks | At 90% or more | After the worst failures | Without a failure |")
    for name, group in groups.items():
        failed, intact = zip(*map(binding_ratios, group), strict=True)
        met_count = sum(ratio >= TARGET_RATIO for ratio in failed)
        print(f"| {name} | {len(group)} | {met_count} | {_span(failed)} | {_span(intact)} |")


def _span(ratios):
    return " to ".join(dict.fromkeys((f"{min(ratios):.0%}", f"{max(ratios):.0%}")))


def _uses_every_bank(rack):
    cord_count, _ = rack.cords
    return cord_count // len(rack.pdus) % len(rack.places) == 0


def _large_rack(number):
    rack = Rack(
        name=f"hall-one-cold-aisle-seven-r{number:05}",
        model=PDUS["Raritan PX3-5730-V2"],
        pdus="ab",
        statement="in turn",
        taps=rotated(number),
        cords=(2, 1),
    )
    loads = (
        Load(
            name=f"{rack.name}-gpu{index + 1}",
            kind="node",
            floor_watts=500,
            outlets=outlets_in_turn(rack, index, 2),
            spare_count=1,
        )
        for index in range(NODES_PER_RACK)
    )
    return replace(rack, loads=tuple(loads))


def report_planning_time(rack_count):
    racks = [_large_rack(number) for number in range(rack_count)]
    rows = [racks[at : at + RACKS_PER_BUSWAY] for at in range(0, rack_count, RACKS_PER_BUSWAY)]
    text = "\n".join(
        site_text(Site(racks=tuple(row), busway_amperes=160), f"row-hall-one-cold-aisle-{number}")
        for number, row in enumerate(rows)
    )
    started_seconds = time.process_time()
    plan = plan_site(text, racks)
    seconds = time.process_time() - started_seconds
    print(
        f"\n{rack_count} racks of {NODES_PER_RACK} nodes on {len(rows)} busways: "
        f"{len(plan.domains):,} budgets planned in {seconds:.1f} s of CPU time"
    )


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.breakers", description=__doc__
    )
    option = parser.add_argument
    option("--sites", type=int, default=1000, help="accepted sites to check (1000)")
    option("--seed", type=int, default=1, help="of the first site (1)")
    option("--racks", type=int, default=500, help="for the planning time (500)")
    option("--show", type=int, metavar="SEED", help="only print this site's file")
    options = parser.parse_args()
    if options.show is not None:
        print(site_text(generate(options.show)))
        return 0
    is_met = report_sites(options.seed, options.sites)
    report_even_racks()
    report_planning_time(options.racks)
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
