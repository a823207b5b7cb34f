"""Tests `python -m simulations life`, which runs the real agents and commands on a virtual clock.

A life is one such run: a scripted or random sequence of operator commands and faults.
"""

import json
import re
import shlex
import subprocess
import sys
from collections import Counter
from functools import cache
from itertools import islice

import pytest

from simulations.__main__ import main
from simulations.life.mutants import MUTANTS
from simulations.life.operations import OPERATIONS, Operation
from simulations.life.steps import draw_steps, due_steps, opening_steps
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import seeds, slow_cases

# The seed decides which servers there are.
TWO_NODES, TWO_RACKS, SITE_LIMIT, OBSERVERS = 42, 24, 7, 62
THREE_NODES = 1013
TWO_GPUS_EACH = 5
BUDGET = "budget n1 0.4 0 admin 8"
SITE = "apply-site n1 together 0.6 0.7 15"
SAVING_JOB = "submit n1 c 0; wait 3"
BUSY = "load n1 1.0; load n2 1.0; load n3 1.0"

FAULTS = {
    "cluster-price-unread": (TWO_NODES, "wait 3; set-price n1 0.25 restart", "cluster-price"),
    "gpu-drain-unread": (
        TWO_NODES,
        "wait 3; drain-gpu n1 0 restart; wait 10; submit n1 a 0; wait 10",
        "drained-gpu",
    ),
    "renaming-reopens-gpu": (
        TWO_NODES,
        "wait 3; drain-gpu n2 0 none; wait 3; rename n2 none; submit n2 a 0; wait 10",
        "drained-gpu",
    ),
    "renaming-leaves-slot": (TWO_NODES, f"{BUDGET}; wait 3; rename n2 restart", "one-slot"),
    "crashes-uncounted": (TWO_NODES, "wait 3; crash-loop n1 d", "crash-loop"),
    "gpus-forgotten-at-boot": (TWO_GPUS_EACH, "boot-without-gpu n1 repair", "missing-gpu"),
    "acceptance-keeps-gpu-count": (
        TWO_GPUS_EACH,
        f"{BUDGET}; boot-without-gpu n1 accept",
        "missing-gpu",
    ),
    "account-forgets-debt": (THREE_NODES, "burst n1 0.4 none", "bound"),
    "stop-keeps-burst": (THREE_NODES, "burst n1 0.4 stop-all", "bound"),
    "clock-step-ends-limit": (TWO_NODES, f"{BUDGET}; wait 30; wrong-clock n1 7200", "bound"),
    "supplies-never-fail": (TWO_RACKS, f"{BUSY}; cable n1 even 2 none bank strict", "true-exit"),
    "phases-not-rotated": (
        TWO_RACKS,
        f"{BUSY}; cable n1 listed 1 shared busway strict; wait 10",
        "true-exit",
    ),
    "intent-unsigned": (
        TWO_NODES,
        "interrupt-cabling n1 dual 2 none bank strict 2; wait 30",
        "true-grade",
    ),
    "absent-agent-keeps-second-feed": (
        TWO_NODES,
        "second-feed n1 dual 3 none feed b; lose-agent n2 kill",
        "bound",
    ),
    "circuits-ignore-lost-feed": (
        TWO_NODES,
        "second-feed n1 dual 1 none bank b; lose-second-feed lost 0.0",
        "bound",
    ),
    "lost-feed-unnoticed": (
        TWO_NODES,
        "load n1 1.0; fallback n1 0.1 0; feed n1 lost; wait 10",
        "bound",
    ),
    "observer-loses-ledger": (OBSERVERS, "budget n1 0.4 0 admin 0; wait 3", "trading"),
    "budget-raises-site-limit": (SITE_LIMIT, "load n1 1.0; budget n1 1.2 0 admin 8", "claim"),
    "grade-ignores-caps": (
        TWO_NODES,
        "budget n1 1.2 0 admin 8; wait 3; budget n1 0.2 0 admin 0; status n1",
        "true-grade",
    ),
    "older-member-forgotten": (
        TWO_NODES,
        f"{BUDGET}; add-key n1; switch-version n2; wait 10; down n2 stop; restart n1 kill; "
        "wait 10; budget n1 1.2 0 ops 0",
        "older-member",
    ),
    "revocation-revives-limits": (
        TWO_NODES,
        f"{BUDGET}; add-key n1; limit n1 0.1 3600 admin; cancel-limit n1 ops; remove-key n1",
        "trading",
    ),
    "gap-counts-as-met": (
        TWO_NODES,
        f"{BUDGET}; limit n1 0.1 3600 admin; wait 10; remove-budget n1; load n1 1.0; wait 10; "
        "wait 3",
        "true-met",
    ),
    "low-caps-count-as-met": (
        TWO_NODES,
        f"{BUDGET}; limit n1 0.1 3600 admin; wait 10; cancel-limit n1 admin; wait 3; isolate n2; "
        "confirmed-limit n1 0.1",
        "true-met",
    ),
    "backup-in-same-rack": (
        TWO_RACKS,
        "submit n1 a 0; wait 10; wait 3; destroy n1 rack",
        "lost-job",
    ),
    "end-announced-once": (
        TWO_NODES,
        "submit n2 a 0; wait 3; down n1 stop; finish a; wait 10; up n1; wait 10; destroy n2 server",
        "ended-job",
    ),
    "stop-drops-backup": (
        TWO_NODES,
        "submit n2 a 0; wait 3; stop-job a n2; wait 10; wait 3; destroy n2 server",
        "lost-job",
    ),
    "freeze-keeps-shares": (
        TWO_NODES,
        f"{BUDGET}; load n1 1.0; wait 3; freeze n2 rack 0",
        "freeze",
    ),
    "freeze-uses-peak": (
        TWO_NODES,
        "budget n1 0.4 1.2 admin 8; freeze n2 cluster 0; wait 10",
        "freeze",
    ),
    "cap-ignores-row": (
        TWO_RACKS,
        "load n1 1.0; load n2 1.0; load n3 1.0; apply-site n1 apart 0.6 0.7 15; "
        "apply-site n1 together 0.3 0.7 15; wait 10",
        "bound",
    ),
    "limits-not-persisted": (
        TWO_NODES,
        f"{BUDGET}; limit n1 0.1 3600 admin; wait 10; reboot-site; wait 10",
        "bound",
    ),
    "gate-opens-early": (TWO_NODES, f"{BUDGET}; wait 10; reboot-site; wait 3", "bound"),
    "budget-marker-unread": (TWO_NODES, f"{BUDGET}; wait 3; boot-blank n2", "gate"),
    "cap-ignores-row-limit": (TWO_RACKS, f"{SITE}; limit-row n1 row:a 0.1 3600; wait 3", "bound"),
    "apply-undoes-cuts": (
        TWO_RACKS,
        f"{SITE}; edit-site n1 together 0.6 0 cut row:a 0",
        "unasked-raise",
    ),
    "apply-raises-early": (
        TWO_RACKS,
        "apply-site n1 together 0.6 0.4 15; apply-site n1 together 0.3 0.7 15",
        "unasked-raise",
    ),
    "usage-loss-forgotten": (
        TWO_NODES,
        "down n2 stop; load n1 1.0; wait 30; restart n1 stop; damage-usage n1; up n2; wait 30",
        "true-report",
    ),
    "usage-copy-beside-its-file": (TWO_NODES, "wait 30; report n1", "usage-twice"),
    "rolled-back-usage-twice": (TWO_NODES, "wait 30; switch-version n2; report n1", "usage-twice"),
    "usage-copies-unread": (TWO_NODES, "wait 30; down n2 kill; report n1", "usage-lost"),
    "stop-leaves-copy-behind": (TWO_NODES, "outlive n2 stop", "usage-lost"),
    "throttled-draw-is-demand": (TWO_NODES, "budget n1 0.7 0 admin 8; wake n1", "lower-bound"),
    "budget-counts-as-confirmed": (TWO_NODES, "budget n1 0.7 0 admin 8; miss-cut n2", "bound"),
    "busy-node-is-vacant": (TWO_NODES, f"{BUDGET}; drain-busy n1", "lower-bound"),
    "every-job-restarts": (TWO_NODES, "submit n1 once 0; wait 3; outage once 3", "ended-job"),
    "stop-hides-success": (TWO_NODES, "submit n1 a 0; wait 3; finish-during a stop", "true-result"),
    "stop-without-saving": (TWO_NODES, f"{SAVING_JOB}; stop-job c n1", "lost-work"),
    "shutdown-ignores-jobs": (TWO_NODES, f"{SAVING_JOB}; reboot c systemd", "lost-work"),
    "shutdown-starts-jobs": (
        TWO_NODES,
        f"{BUDGET}; {SAVING_JOB}; wait 3; contend c waiting; reboot c offline",
        "shutdown",
    ),
    "outage-counts-as-run-time": (TWO_NODES, f"{SAVING_JOB}; outage c 3", "time-limit"),
    "predecessors-ignored": (TWO_NODES, "wait 3; pipeline n1 success none", "early-start"),
    "at-most-per-node": (TWO_NODES, "wait 3; limited-sweep n1 0 none", "at-most"),
    "silent-jobs-uncounted": (TWO_NODES, "wait 3; limited-sweep n1 0 agent-down", "at-most"),
    "silent-jobs-forgotten": (TWO_NODES, "wait 3; limited-sweep n1 0 both-down", "at-most"),
    "shared-room-unordered": (THREE_NODES, "wait 3; mixed-queue n1 5 none", "queue-order"),
    "new-shared-gpu-unordered": (THREE_NODES, "wait 3; mixed-queue n1 3 none", "queue-order"),
    "time-limit-is-no-end": (THREE_NODES, "wait 3; mixed-queue n1 1 none", "queue-order"),
    "retry-moves-early": (THREE_NODES, "wait 3; mixed-queue n1 0 none", "early-start"),
    "backup-misses-update": (THREE_NODES, "wait 3; mixed-queue n1 6 recover", "superseded"),
    "queues-not-shared": (TWO_NODES, "wait 3; crowd n1 none none", "queue-order"),
    "wide-job-holds-nothing": (TWO_GPUS_EACH, "wait 3; crowd n1 none none", "queue-order"),
    "backfill-ignores-limits": (TWO_GPUS_EACH, "wait 3; backfill n1 none", "queue-order"),
    "extension-delays-holder": (TWO_GPUS_EACH, "wait 3; backfill n1 agent-kill", "queue-command"),
    "leaving-job-claims-nothing": (THREE_NODES, "wait 3; drain-crowded n1 none", "queue-order"),
    "wait-covers-one-job": (THREE_NODES, "wait 3; sweep n1 name none none", "true-wait"),
    "wait-hides-failures": (THREE_NODES, "wait 3; sweep n1 me early none", "true-wait"),
    "wait-stays-on-one-node": (THREE_NODES, "wait 3; sweep n1 ids none move-and-down", "late-wait"),
    "waiting-jobs-stay": (TWO_RACKS, "wait 3; crowd n3 none none", "starvation"),
    "reserve-decays-without-evidence": (TWO_NODES, f"{BUDGET}; low-reserve n1 bursts", "bound"),
    "restart-forgets-reserve": (TWO_NODES, f"{BUDGET}; low-reserve n1 crash", "bound"),
    "reboot-unnoticed": (TWO_NODES, f"{SAVING_JOB}; outage c 3", "lost-job"),
}

OPENING_FAULTS = {
    "handover-ignores-unheard": (10, "claim"),
    "token-forgotten": (1, "lost-job"),
    "feed-reading-never-ages": (2, "bound"),
    "last-budget-wins": (3, "unasked-raise"),
    "gate-needs-ledger-and-slot": (4, "gate"),
    "confirmations-forgotten": (5, "lower-bound"),
    "stale-readings-added": (6, "lower-bound"),
    "shutdown-keeps-shares": (8, "lower-bound"),
}
"""Bugs that are injected on purpose, and that a random simulation must find without scripted steps.

Each has the seed that finds it, and the name of the invariant that it breaks.
"""

SLOW_FAULTS = [
    "renaming-reopens-gpu",
    "renaming-leaves-slot",
    "phases-not-rotated",
    "lost-feed-unnoticed",
    "absent-agent-keeps-second-feed",
    "circuits-ignore-lost-feed",
    "cap-ignores-row",
    "cap-ignores-row-limit",
    "apply-undoes-cuts",
    "apply-raises-early",
    "throttled-draw-is-demand",
    "budget-counts-as-confirmed",
    "busy-node-is-vacant",
    "stop-without-saving",
    "reboot-unnoticed",
    "silent-jobs-forgotten",
    "new-shared-gpu-unordered",
    "time-limit-is-no-end",
    "retry-moves-early",
    "backup-misses-update",
    "queues-not-shared",
    "wide-job-holds-nothing",
    "waiting-jobs-stay",
    "wait-covers-one-job",
    "wait-hides-failures",
    "wait-stays-on-one-node",
    "restart-forgets-reserve",
    "acceptance-keeps-gpu-count",
]
MUTANT_CASES = [*(name for name in FAULTS if name not in SLOW_FAULTS), *slow_cases(SLOW_FAULTS)]


def life(*words):
    return run_life("simulations", "life", *words)


def life_in_new_process(*words):
    command = [sys.executable, "-m", "simulations", "life", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def report(seed, steps, *more):
    return json.loads(life("--seed", seed, "--steps", steps, "--json", *more).stdout)


def transcript(seed, steps):
    done = life("--seed", seed, "--steps", steps, "--verbose")
    assert done.returncode == 0, done.stdout
    return done.stderr


shares_drawn_lives = pytest.mark.xdist_group("drawn-lives")
"""Keeps the tests that share the cached random simulations on one pytest worker, since a second
worker would run them again.
"""


DRAWN_COUNT = 40
"""The number of random simulations.

Each kind of operation is scheduled at least once in 20 seeds, but a run skips it if its
preconditions do not hold.
"""


@cache
def drawn_life(seed, *words):
    return json.loads(life("--seed", seed, "--no-shrink", "--json", *words).stdout)


@shares_drawn_lives
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(DRAWN_COUNT, failed=[49, 910053, 910067]))
def test_drawn_lives_keep_every_invariant(seed):
    assert drawn_life(seed)["violation"] is None


@shares_drawn_lives
@pytest.mark.slow
def test_no_operation_is_rare_in_the_drawn_lives():
    reports = map(drawn_life, range(1, DRAWN_COUNT + 1))

    counts = Counter(step.split()[0] for report in reports for step in report["steps"])

    assert [name for name in OPERATIONS if counts[name] < 2] == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize(
    "feature",
    ["rows", "second-feed", "cabling", "lost-gpus", "second-writer", "slow-faults", "gpu-drains"],
)
def test_drawn_lives_with_a_feature_keep_every_invariant(feature, seed):
    assert drawn_life(seed, "--feature", feature)["violation"] is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "gpu-limit none",
        *slow_cases(
            [
                "submission-order agent-kill",
                "reprioritize partition",
                "cancel none",
                "none partition",
            ]
        ),
    ],
)
def test_users_jobs_start_as_a_central_queue_would_start_them(words):
    text = transcript(TWO_GPUS_EACH, f"wait 3; crowd n1 {words}")

    assert "every start was compared" in text


@pytest.mark.parametrize(
    "words",
    [
        "name early move-and-down",
        *slow_cases(
            [
                "name last none",
                "pattern none idle-node-down",
                "me early idle-node-down",
                "ids early move",
                "me last agent-kill",
                "name none recover",
            ]
        ),
    ],
)
def test_wait_for_a_sweep_gives_its_true_result(words):
    assert "the wait was true" in transcript(THREE_NODES, f"wait 3; sweep n1 {words}")


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["none", "agent-kill"])
def test_short_job_is_backfilled_and_cannot_delay_the_holder(fault):
    assert "every start was compared" in transcript(TWO_GPUS_EACH, f"wait 3; backfill n1 {fault}")


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["none", "agent-kill", "partition"])
def test_freed_gpu_goes_to_the_job_of_a_drained_node(fault):
    text = transcript(THREE_NODES, f"wait 3; drain-crowded n1 {fault}")

    assert "every start was compared" in text


@pytest.mark.slow
@pytest.mark.parametrize("fault", OPERATIONS["burst"].choices["fault"])
def test_pool_bursts_and_keeps_every_minute(fault):
    assert "the pool burst, and kept every minute" in transcript(
        THREE_NODES, f"burst n1 0.4 {fault}"
    )


@pytest.mark.slow
def test_free_gpus_of_an_unsupported_member_do_not_count_as_starvation():
    assert "starvation" not in transcript(
        TWO_NODES, "switch-version n2; wait 10; crowd n1 none none"
    )


@pytest.mark.slow
@pytest.mark.parametrize("fault", OPERATIONS["outlive"].choices["fault"])
def test_usage_outlives_its_node_and_counts_once(fault):
    result = report(TWO_RACKS, f"outlive n2 {fault}")

    assert (result["steps"], result["violation"]) == ([f"outlive n2 {fault}"], None)


@pytest.mark.slow
def test_replacement_that_no_circuit_has_admitted_stays_at_its_floor():
    steps = (
        "cable n2 triple 3 shared busway peak; switch-version n1; wait 3; destroy n2 server; "
        "wait 10; add-server; wait 3; load n4 1.0; replace-server n1; wait 10"
    )

    text = transcript(890_028, steps).partition("the faults end")[0]

    assert "n4 is parked" in text
    assert not re.search(r"n4 [3-7]\d\d/", text.partition("> replace-server")[2])


def test_booting_node_applies_a_limit_before_it_opens_its_gate():
    """After a boot, a node applies a temporary power limit before it lets jobs start.

    The node's budget alone allows the GPU's full power, so only the temporary limit can delay the
    jobs.
    """
    steps = (
        "budget n3 1.2 1.2 admin 8; load n3 1.0; limit n3 0.1 3600 admin; wait 10; reboot-site; "
        "wait 3"
    )

    assert report(940_015, steps)["violation"] is None


@pytest.mark.slow
def test_resumed_apply_removes_the_lines_of_a_busway_that_is_gone():
    steps = (
        "cable n1 dual 1 each busway peak; interrupt-cabling n1 even 3 none feed peak 17; "
        "apply-cabling n1 none"
    )

    resumed = transcript(TWO_RACKS, steps).partition("> apply-cabling")[2]

    assert "the budget of line:row-a.a.l2 was removed" in resumed.partition("the faults end")[0]


@pytest.mark.slow
def test_dead_node_with_an_old_agent_is_recovered_from_its_own_bank():
    steps = "cable n1 dual 1 none bank strict; switch-version n2; wait 10; destroy n2 server"

    assert "the budget of bank:r01.a-1 was removed" in transcript(TWO_NODES, steps)


@pytest.mark.slow
def test_views_agree_about_a_rack_whose_change_was_interrupted():
    steps = "interrupt-cabling n1 even 2 none bank strict 3; wait 10; compare-views n1 r01"

    assert report(TWO_RACKS, steps)["violation"] is None


@pytest.mark.slow
def test_removed_row_gets_a_budget_with_a_peak_again():
    steps = f"{SITE}; apply-site n1 swapped 0.6 0.7 15; cable n1 even 2 shared busway peak"

    assert "the wiring of row:a was recorded" in transcript(THREE_NODES, steps)


@pytest.mark.slow
def test_plan_says_if_a_pruned_domain_leaves_no_room_for_a_line():
    text = transcript(THREE_NODES, f"{SITE}; cable n1 dual 1 shared bank peak")

    assert "once site is removed, apply the file again for more power" in text


@pytest.mark.slow
def test_same_seed_gives_the_same_commands_and_limits():
    words = ("--seed", 2, "--seconds", 15, "--verbose")

    first, second = (run(*words).stderr for run in (life, life_in_new_process))

    def events(text):
        return [line for line in text.splitlines() if "esnode-life-" not in line]

    assert events(first) == events(second) != []


def test_every_mutant_has_a_known_failure():
    assert FAULTS.keys() | OPENING_FAULTS.keys() == MUTANTS.keys()


@pytest.mark.parametrize("mutant", slow_cases(OPENING_FAULTS))
def test_drawn_life_detects_mutant(mutant):
    seed, invariant = OPENING_FAULTS[mutant]

    done = life("--seed", seed, "--mutant", mutant, "--no-shrink", "--json")

    assert json.loads(done.stdout)["invariant"] == invariant


@pytest.mark.parametrize("first", [1, 860_401])
def test_every_operation_is_due_within_20_seeds(first):
    seeds = range(first, first + 20)

    due = {step[0] for seed in seeds for step in (*opening_steps(seed), *due_steps(seed))}

    assert due == OPERATIONS.keys()


@pytest.mark.parametrize("mutant", MUTANT_CASES)
def test_fixed_fault_stays_fixed(mutant):
    seed, steps, _ = FAULTS[mutant]

    assert report(seed, steps)["violation"] is None


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANT_CASES)
def test_mutant_is_detected(mutant):
    seed, steps, invariant = FAULTS[mutant]

    assert report(seed, steps, "--mutant", mutant)["invariant"] == invariant


def test_failing_seed_prints_a_shorter_sequence_that_fails_too():
    done = life("--seed", 15, "--seconds", 10, "--mutant", "budget-raises-site-limit")
    repeat = shlex.split(done.stdout.partition("to repeat: python -m simulations life")[2])

    assert done.returncode == life(*repeat).returncode == 1
    assert repeat[-1].count(";") < 2


def test_victim_that_stops_first_does_not_take_the_preemptors_gpu():
    steps = "wait 3; submit n3 c 0; submit n3 d 0; wait 3; contend d urgent; wait 3"

    assert "job urgent starts" in transcript(970_400, steps).partition("the faults end")[0]


def test_job_that_a_reboot_interrupts_stays_ahead_of_the_queue():
    text = transcript(TWO_NODES, f"{SAVING_JOB}; contend c waiting; reboot c systemd; wait 3")

    assert re.findall(r"job (\w+) starts on n1", text) == ["c", "c", "waiting"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "during"), [("c", "stop"), ("d", "requeue"), ("c", "preemption"), ("d", "migration")]
)
@pytest.mark.parametrize("fault", OPERATIONS["interrupt"].choices["fault"])
def test_fault_during_an_operation_on_a_job_loses_nothing(job, fault, during):
    steps = f"wait 3; submit n1 {job} 0; wait 3; interrupt {job} {during} {fault} 0.7"

    assert report(TWO_NODES, steps)["violation"] is None


@pytest.mark.parametrize(("file", "tail"), [("ledger", "cut"), ("jobs", "zeros")])
def test_torn_write_loses_nothing(file, tail):
    steps = (
        f"{BUDGET}; load n1 1.0; submit n1 a 0; wait 10; load n2 1.0; tear-write n1 {file} {tail}"
    )

    assert "a write of n1 is torn" in transcript(TWO_NODES, steps)


def test_job_that_ends_on_a_full_disk_has_succeeded_once_there_is_room():
    steps = f"{BUDGET}; submit n1 a 0; wait 3; fill-disk n1 15; load n2 1.0; wait 3"

    assert report(TWO_NODES, steps)["violation"] is None


def test_temporary_limit_is_recorded_through_a_full_disk():
    steps = f"{BUDGET}; limit n1 0.1 3600 admin; wait 3; fill-disk n1 15; limit-report n1"

    assert report(TWO_NODES, steps)["violation"] is None


def test_hung_folder_stops_no_other_job():
    assert "job off-nfs starts on n1" in transcript(TWO_NODES, f"{BUDGET}; wait 3; hang-folder n1")


@pytest.mark.slow
def test_cluster_works_in_its_third_year_without_care():
    steps = (
        f"{BUDGET}; submit n1 c 0; wait 3; stop-job c n1; wait 3; pass-years 2; alerts n1; "
        "submit n1 d 0; wait 3; migrate d n2; wait 10; destroy n2 server; wait 10; recover n1; "
        "wait 10; add-server; wait 10; give-slot n4 n1"
    )

    later = transcript(TWO_NODES, steps).partition("> pass-years")[2]

    assert re.findall(r"job d starts on (\w+)", later)[:2] == ["n1", "n2"]
    assert "last known to run at 2029" in later
    assert "expired" not in later


def test_step_that_does_not_apply_is_named():
    done = life("--seed", TWO_NODES, "--steps", "wait 1; down n4 kill")

    assert "ok (1 step, " in done.stdout
    assert "did not apply: down n4 kill" in done.stdout


def test_new_feature_changes_only_the_seeds_that_use_it(monkeypatch):
    def lives():
        return [list(islice(draw_steps(seed), 200)) for seed in range(40)]

    before = lives()
    added = Operation(run=print, feature="added", weight=5, choices={})
    monkeypatch.setitem(OPERATIONS, "added", added)

    kept = [old == new for old, new in zip(before, lives(), strict=True) if ("added",) not in new]
    assert 15 < len(kept) < 40
    assert all(kept)


def test_abandoned_calibration_lowers_the_limits_and_restores_them():
    writes = limit_writes(transcript(TWO_NODES, "calibrate n1; wait 10; wait 3"))

    assert any(line.startswith("n1 200 W") for line in writes)
    assert writes[-1].startswith("n1 700 W")


def test_recovery_dates_the_reason_why_a_job_has_no_backup():
    # An agent that has just started refuses a backup.
    text = transcript(TWO_NODES, "switch-version n1; submit n2 timed 0; wait 3; destroy n2 server")

    assert "it has no backup; the last attempt ended with: no peer accepts the job (n1: " in text


@pytest.mark.parametrize("order", ["{add}; {add}; {cancel}", "{add}; {cancel}; {add}"])
def test_limit_that_is_repeated_within_a_second_has_the_expected_effect(order):
    steps = order.format(add="limit n1 0.1 3600 admin", cancel="cancel-limit n1 admin")

    assert report(TWO_NODES, f"{BUDGET}; {steps}; wait 10; load n1 1.0")["violation"] is None


@pytest.mark.slow
def test_pooling_keeps_each_minute_within_the_budget_when_the_server_wakes():
    steps = "budget n1 0.2 1.2 admin 8; reserve n1 on; load n2 1.0; wait 30; explain n1"

    text = transcript(TWO_NODES, f"{steps}; explain n2; load n1 1.0; wait 70")

    assert "serving reserve for the whole node" in text
    assert "is in use, because the budget has room in this minute" in text


@pytest.mark.slow
def test_lower_bound_is_checked_after_a_cut_that_a_node_without_a_ledger_cannot_confirm():
    steps = "budget n1 0.7 0 admin 8; lose-ledger n2; wait 30; budget n1 0.4 0 admin 8; saturate n1"

    result = report(TWO_NODES, steps)

    assert (result["violation"], result["lower_bound_checks"][0]) == (None, "checked")


def test_restart_of_a_racks_only_node_keeps_a_temporary_limit():
    limited = "destroy n1 server; budget n2 0.7 1.2 admin 0; limit n2 0.1 3600 admin; wait 1"

    assert report(270, f"{limited}; recover n2; wait 3; restart n2 stop")["violation"] is None


def test_node_that_missed_a_limit_during_a_partition_fetches_it():
    steps = (
        "wait 1; isolate n1; wait 1; wait 1; budget n2 0.7 0 admin 0; wait 1; "
        "confirmed-limit n2 0.1; wait 1; wait 1; wait 3; confirmed-limit n3 0.3; wait 3; wait 3; "
        "wait 3; limit n3 0.1 30 admin"
    )

    assert report(655, steps)["violation"] is None


def test_node_that_missed_a_cut_during_a_short_restart_fetches_it():
    steps = (
        "submit n2 b 0; add-key n1; budget n1 0.7 1.2 ops 0; wait 3; down n2 kill; "
        "switch-version n1; submit n1 d 600; up n2; wait 1; down n1 kill; "
        "budget n2 0.2 0 admin 0; wait 1; up n1; budget n2 0.4 1.2 ops 0; wait 10"
    )

    assert report(517, steps)["violation"] is None


def test_meter_that_reaches_its_idle_value_before_the_gpus_average_is_not_stuck():
    steps = (
        "load n2 1.0; load n1 1.0; budget n2 0.7 1.2 admin 8; wait 3; load n1 0.0; wait 3; wait 1; "
        "load n2 0.0; wait 3; wait 1; confirmed-limit n2 0.1"
    )

    assert report(692, steps)["violation"] is None


def test_restoring_a_budget_waits_for_a_node_on_the_budget_before_the_removal():
    steps = (
        "budget n1 0.4 0 admin 0; isolate n2; add-key n1; wait 3; remove-budget n1; wait 10; "
        "load n2 1.0; heal; budget n1 0.2 0 ops 8"
    )

    assert report(785, steps)["violation"] is None


def test_report_of_a_node_that_is_still_joining_is_incomplete():
    steps = "wait 3; wait 3; destroy n3 server; wait 1; add-server; report n4"

    assert report(813, steps)["violation"] is None


def test_rack_that_observed_reaches_grade_a_node_by_node():
    steps = "budget n1 0.4 0 admin 0; switch-mode n1; wait 10; switch-mode n2; wait 10"

    assert "power reset" not in transcript(OBSERVERS, steps)


def test_wholly_quarantined_rack_trades_again_after_a_reset():
    steps = f"{BUDGET}; load n1 1.0; lose-ledger n1; lose-ledger n2; wait 10; alerts n1; reset n1"

    text = transcript(TWO_NODES, f"{steps}; wait 3; lose-ledger n1; wait 10")

    assert "esnode power reset r01`" in text
    assert "as intended" not in text
    assert text.count("reset of the ledgers of rack:r01 completed") == 2


def test_status_is_healthy_again_after_a_reset():
    text = transcript(TWO_NODES, f"{BUDGET}; lose-ledger n1; wait 3; reset n2; wait 10")

    assert re.search(r"n1\$ esnode power status --json\n *[\d.]+  exit code 0", text)


@pytest.mark.slow
def test_alerts_lead_through_the_reset_of_every_domain_of_a_lost_disk():
    text = transcript(TWO_RACKS, "apply-site n1 together 0.6 0.7 15; lose-ledgers n1")

    completed = re.findall(r"reset of the ledgers of (\S+) completed", text)
    assert sorted(completed) == ["rack:r01", "row:a", "site:main"]


def test_new_server_takes_over_a_rack_whose_members_are_all_destroyed():
    steps = f"{BUDGET}; wait 3; destroy n1 rack; add-server"

    assert "n4: takes slot u01" in transcript(TWO_RACKS, steps)


def test_older_member_in_another_rack_blocks_a_new_budget_while_down():
    steps = (
        "add-key n1; switch-version n3; wait 10; wait 10; down n3 kill; restart n1 kill; wait 10"
    )

    assert "older than 0.13.0" in transcript(TWO_RACKS, f"{steps}; budget n1 0.4 0 ops 0")


def test_budget_set_does_not_count_an_observing_node_as_enforcing():
    steps = "budget n1 0.4 0 admin 0; switch-mode n1; wait 10; budget n1 0.2 0 admin 8"

    assert "1 of 3 nodes enforce the new budget" in transcript(OBSERVERS, steps)


def test_recovery_without_a_budget_says_how_to_free_the_shares():
    steps = f"{BUDGET}; remove-budget n1; wait 3; destroy n2 server; wait 10; recover n1; {BUDGET}"

    assert "Once a budget is set again, run `esnode cluster recover" in transcript(TWO_NODES, steps)


def test_steady_node_without_a_slot_still_counts_as_reporting():
    steps = f"{BUDGET}; add-server; wait 30; give-slot n4 n1"

    assert "is not reporting" not in transcript(TWO_NODES, steps)


def test_node_that_restarts_alone_leaves_no_member_out_of_a_new_budget():
    budget = "budget n1 0.7 0 admin 0"
    steps = f"isolate n2; restart n1 kill; wait 1; {budget}; wait 10; wait 3; {budget}"

    early, _, late = transcript(TWO_NODES, steps).partition("has not heard from n2")

    assert "was created" not in early + late
    assert "cannot propose a floor for n2" in late


def test_node_that_restarts_alone_under_a_mean_limit_has_a_lower_bound():
    steps = (
        f"{BUDGET}; load n1 1.0; load n2 1.0; mean-limit n1 0.3 admin; wait 10; down n2 stop; "
        "restart n1 kill; saturate n1"
    )

    assert "lower bound of r01: checked" in transcript(TWO_NODES, steps)


@pytest.mark.slow
def test_silent_node_in_shadow_mode_counts_at_the_highest_budget():
    steps = "budget n2 1.2 0 admin 0; budget n2 0.4 0 admin 0; wait 10; blackout n2"

    assert report(920215, steps)["violation"] is None


@pytest.mark.slow
def test_reset_does_not_park_a_node_whose_peer_is_quarantined_in_another_domain():
    steps = (
        "handover n1; wait 1; budget n1 0.4 0 admin 0; load n1 0.0; submit n1 c 0; wait 3; "
        "contend c waiting; reboot c offline; load n1 0.0; submit n1 a 0; wait 3; reboot a "
        "together; wire n1 paired 1.15 15; wait 10; lose-ledger n1; load n1 1.0; load n2 1.0; "
        "second-feed n2 dual 2 each feed b; wait 1; add-key n1; policy n2 300; wait 1; "
        "delete-policy n2; wait 3; reset n1; freeze n1 rack 0; wait 3; saturate n2"
    )

    assert report(920330, steps)["violation"] is None


@pytest.mark.slow
def test_grade_shows_a_peer_on_the_higher_branch_of_a_forked_budget():
    steps = (
        "budget n1 0.7 0 admin 8; miss-cut n1; wait 3; load n1 0.0; load n2 0.0; submit n1 a 0; "
        "wait 3; finish-during a stop; submit n1 once 0; wait 3; outage once 3; submit n1 c 0; "
        "wait 3; interrupt c migration power-cut 0.1; add-key n1; wait 3; budget n2 0.4 1.2 ops "
        "8; wait 1; power-off n2; load n1 1.0; wait 3; up n2; wait 3; fork-budget n2"
    )

    assert report(920349, steps)["violation"] is None


def limit_writes(text):
    """Return the lines of a simulation's transcript that show all servers' GPU limits, without
    their times.
    """
    return [
        line[9:] for line in text.splitlines() if re.fullmatch(r" *[\d.]+  n1 [\d/]+ W.*", line)
    ]


def test_frozen_limits_ignore_load_policies_and_restarts():
    steps = (
        f"{BUDGET}; policy n2 300; load n1 1.0; wait 10; freeze n2 cluster 20; wait 3; alerts n1; "
        "freeze n1 rack 0; remove-budget n1; load n1 0.0; load n2 1.0; wait 10; restart n1 kill; "
        "wait 10; down n1 stop; wait 10; down n2 stop; wait 10"
    )

    before, _, frozen = transcript(TWO_NODES, steps).partition("> alerts n1")

    frozen = frozen.partition("the faults end")[0]
    assert "2 of 2 nodes are frozen" in before
    assert set(limit_writes(frozen)) <= {limit_writes(before)[-1]}
    assert "Frozen by operator 'first' (test)" in frozen
    assert "rack r01 is already frozen" in frozen
    assert "removing its budget would raise its GPU limits" in frozen


def test_freeze_reaches_a_node_that_was_down_with_extra_shares():
    steps = f"{BUDGET}; load n1 1.0; wait 10; power-off n1; wait 10; freeze n2 cluster 20; wait 10"

    text = transcript(TWO_NODES, steps)

    assert "not reachable: n1" in text
    assert "1 of 1 nodes are frozen" in text


def test_one_rack_of_a_frozen_cluster_resumes_alone():
    steps = f"{BUDGET}; freeze n3 cluster 20; unfreeze n1 rack; wait 10; alerts n1"

    text = transcript(TWO_RACKS, steps)

    assert "r02 has no power budget" in text
    assert "Frozen by operator 'first' (test), except r01" in text


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("--seeds", "0"), "expected an integer >= 1"),
        (("--steps", "explode n1"), f"choose from: {', '.join(OPERATIONS)}"),
        (("--steps", "down n1"), "expected down NODE HOW"),
        (("--steps", "down n1 gently"), "how must be one of stop, kill"),
    ],
)
def test_bad_option_is_a_usage_error(words, message, capsys):
    with pytest.raises(SystemExit) as stopped:
        main(["life", *words])

    assert stopped.value.code == 2
    assert message in capsys.readouterr().err


def test_mean_limit_does_not_hide_an_unmet_limit_on_the_caps():
    steps = f"{BUDGET}; mean-limit n1 0.1 admin; wait 30; isolate n2; confirmed-limit n1 0.1"

    assert report(TWO_NODES, steps)["violation"] is None


@pytest.mark.slow
def test_rack_gains_a_static_load_while_another_rack_leaves_its_row():
    steps = f"{SITE}; edit-site n1 apart 0.3 30 nothing row:b 1"

    assert report(TWO_NODES, steps)["violation"] is None


@pytest.mark.slow
def test_rack_gains_a_static_load_while_it_leaves_a_row():
    steps = "apply-site n1 together 0.3 0.7 15; edit-site n1 swapped 0.6 30 nothing row:b 1"

    assert report(TWO_NODES, steps)["violation"] is None


@pytest.mark.slow
def test_server_without_a_slot_may_cause_a_throttle_under_a_fallback():
    done = life("--seed", 920076, "--feature", "lost-gpus", "--no-shrink")

    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    "step",
    [
        "pipeline n1 success move",
        "limited-sweep n1 1 none",
        *slow_cases(
            [
                "pipeline n1 failure agent-kill",
                "pipeline n1 cancel stop",
                "pipeline n1 success partition",
                "pipeline n1 success drain",
                "pipeline n1 success recover",
                "pipeline n1 failure recover-first",
                "limited-sweep n1 0 agent-kill",
                "limited-sweep n1 1 move",
                "limited-sweep n1 1 drain",
            ]
        ),
    ],
)
def test_jobs_wait_for_their_predecessors_and_their_at_most_and_no_longer(step):
    assert "every wait was checked" in transcript(THREE_NODES, f"wait 3; {step}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "words"),
    [
        (THREE_NODES, "1 none"),
        (THREE_NODES, "4 agent-down"),
        (THREE_NODES, "0 all"),
        (THREE_NODES, "3 all"),
        (TWO_GPUS_EACH, "0 all"),
    ],
)
def test_jobs_that_combine_options_run_as_under_a_central_scheduler(seed, words):
    assert "every start was compared" in transcript(seed, f"wait 3; mixed-queue n1 {words}")


def test_isolated_node_that_boots_without_a_gpu_lowers_the_others():
    text = transcript(TWO_GPUS_EACH, f"{BUDGET}; isolate n1; boot-without-gpu n1 repair")

    # The trace has a line for each write, with the limits of each node's GPUs.
    assert re.search(r"  n1 20[01] W  ", text.partition("> boot-without-gpu")[2])
