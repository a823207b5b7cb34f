"""Under random crashes and refusals, a migrating job is never duplicated or lost.

Once the faults stop, every migration ends.
"""

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from simulations.migration.bounded_model import MigrationModel, MigrationModelState, Plan
from tests.support.examples import examples

PLAN = Plan(
    name="any",
    summary="three moves among three nodes while all of it fails often",
    nodes=3,
    moves=((0, 1), (1, 2), (2, 0)),
    crashes=12,
    reboots=6,
    refusals=6,
    declines=3,
    waits=12,
)
WORLD = MigrationModel(PLAN)


@given(st.lists(st.integers(min_value=0, max_value=10_000), max_size=250))
@settings(max_examples=examples(150), deadline=None, suppress_health_check=[HealthCheck.too_slow])
def test_job_is_never_duplicated_or_lost(choices: list[int]) -> None:
    state = WORLD.first()
    happened = []
    for choice in choices:
        events = list(WORLD.events(state))
        event = events[choice % len(events)]
        state = WORLD.happen(state, event)
        happened.append(event)

        assert WORLD.broken(state) == "", happened


@given(st.lists(st.integers(min_value=0, max_value=10_000), max_size=120))
@settings(max_examples=examples(100), deadline=None, suppress_health_check=[HealthCheck.too_slow])
def test_every_migration_ends_once_faults_stop(choices: list[int]) -> None:
    state = WORLD.first()
    for choice in choices:
        events = list(WORLD.events(state))
        state = WORLD.happen(state, events[choice % len(events)])

    for _ in range(12):
        state = _after_a_calm_round(state)

    assert [
        migration.departure.step for node in state.nodes for migration in node.migrations.values()
    ] == []


def _after_a_calm_round(state: MigrationModelState) -> MigrationModelState:
    """Run the simulated migration for one round without faults.

    All nodes restart, all disk writes finish, and all messages are delivered.
    """
    for what in ("restart", "write", "end", "stage", "arrive"):
        for event in [candidate for candidate in WORLD.events(state) if candidate[0] == what]:
            if event in WORLD.events(state):
                state = WORLD.happen(state, event)
    return state
