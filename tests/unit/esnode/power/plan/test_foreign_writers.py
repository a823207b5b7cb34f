from esnode.model.readings.limits import EnforcedLimit
from esnode.power.plan.external_writers import (
    ExternallyLowered,
    ExternallyRaised,
    ExternalWriters,
    LimitContested,
    LimitReset,
)


def found(enforced: int | None, requested: int | None = None) -> list[EnforcedLimit]:
    return [EnforcedLimit(device="a", enforced_watts=enforced, requested_watts=requested)]


def writers(ours: int = 400) -> ExternalWriters:
    made = ExternalWriters(settle_seconds=2.0)
    made.record_write("a", ours, now=0.0)
    return made


def raise_repeatedly(foreign: ExternalWriters, now: float) -> float:
    """Let another program raise a device's power limit repeatedly, while the agent lowers it again.

    Stop when the agent has given up on that device, and return the time.
    """
    for _ in range(3):
        (finding,) = foreign.detect(found(700, 700), now)
        assert isinstance(finding, ExternallyRaised)
        foreign.record_write("a", finding.watts, now)
        now += 3.0
    foreign.detect(found(700, 700), now)
    return now


def test_own_limit_is_not_reported_as_external() -> None:
    foreign = writers()

    assert foreign.detect(found(400, 400), 10.0) == ()
    assert foreign.ceiling_watts("a") is None


def test_never_written_device_is_not_checked() -> None:
    assert ExternalWriters().detect(found(700, 700), 10.0) == ()


def test_external_change_is_not_checked_before_a_write_settles() -> None:
    foreign = writers()

    assert foreign.detect(found(700, 400), 1.9) == ()
    assert foreign.detect(found(700, 400), 2.0) != ()


def test_unknown_limit_is_not_checked() -> None:
    assert writers().detect(found(None), 10.0) == ()


def test_lower_external_limit_is_respected_and_reported_once() -> None:
    foreign = writers()

    first = foreign.detect(found(300, 300), 10.0)
    second = foreign.detect(found(300, 300), 11.0)

    assert first == (
        ExternallyLowered(device="a", written_watts=400, found_watts=300, is_out_of_band=False),
    )
    assert (
        first[0].reason == "limited to 300 W by an unknown writer, below the requested 400 W; "
        "keeping the lower limit"
    )
    assert second == ()
    assert foreign.ceiling_watts("a") == 300


def test_new_lower_external_limit_is_reported_again() -> None:
    foreign = writers()
    foreign.detect(found(300, 300), 10.0)

    (finding,) = foreign.detect(found(350, 350), 20.0)

    assert finding.found_watts == 350
    assert foreign.ceiling_watts("a") == 350


def test_in_band_ceiling_persists_after_a_lower_own_write() -> None:
    foreign = writers()
    foreign.detect(found(300, 300), 10.0)

    foreign.record_write("a", 250, 20.0)
    foreign.detect(found(250, 250), 30.0)
    foreign.record_write("a", 300, 40.0)
    foreign.detect(found(300, 300), 5000.0)

    assert foreign.ceiling_watts("a") == 300


def test_ceiling_clears_when_the_external_writer_lifts_it() -> None:
    foreign = writers()
    foreign.detect(found(300, 400), 10.0)

    foreign.detect(found(400, 400), 20.0)

    assert foreign.ceiling_watts("a") is None


def test_hidden_out_of_band_ceiling_is_probed_again_later() -> None:
    foreign = writers()
    foreign.detect(found(300, 400), 10.0)
    foreign.record_write("a", 300, 20.0)

    foreign.detect(found(300, 300), 609.0)
    before = foreign.ceiling_watts("a")
    foreign.detect(found(300, 300), 610.0)

    assert before == 300
    assert foreign.ceiling_watts("a") is None


def test_an_operator_can_lift_a_ceiling() -> None:
    foreign = writers()
    foreign.detect(found(300, 300), 10.0)

    foreign.release("a")

    assert foreign.ceiling_watts("a") is None


def test_fourth_external_raise_is_an_alarm_and_later_ones_are_still_reverted() -> None:
    foreign = writers()
    findings = []

    for now in (10.0, 20.0, 30.0, 40.0, 50.0):
        findings.extend(foreign.detect(found(700, 700), now))
        foreign.record_write("a", 400, now)

    assert findings == [
        ExternallyRaised(device="a", watts=400, found_watts=700, attempt_count=1),
        ExternallyRaised(device="a", watts=400, found_watts=700, attempt_count=2),
        ExternallyRaised(device="a", watts=400, found_watts=700, attempt_count=3),
        LimitContested(device="a", written_watts=400, found_watts=700),
        ExternallyRaised(device="a", watts=400, found_watts=700, attempt_count=5),
    ]
    assert foreign.is_contested("a")
    assert "find and stop it; the agent undoes each raise" in findings[3].reason


def test_external_raise_counts_once_until_the_rewrite_settles() -> None:
    foreign = writers()

    first = foreign.detect(found(700, 700), 10.0)
    again = foreign.detect(found(700, 700), 10.2)

    assert len(first) == 1
    assert again == ()


def test_raise_count_resets_after_ten_quiet_minutes() -> None:
    foreign = writers()
    foreign.detect(found(700, 700), 10.0)
    foreign.record_write("a", 400, 10.0)

    foreign.detect(found(400, 400), 600.0)
    foreign.detect(found(400, 400), 610.0)
    (finding,) = foreign.detect(found(700, 700), 620.0)

    assert isinstance(finding, ExternallyRaised)
    assert finding.attempt_count == 1


def test_raise_count_persists_within_ten_minutes() -> None:
    foreign = writers()
    foreign.detect(found(700, 700), 10.0)
    foreign.record_write("a", 400, 10.0)

    foreign.detect(found(400, 400), 609.0)
    (finding,) = foreign.detect(found(700, 700), 609.5)

    assert isinstance(finding, ExternallyRaised)
    assert finding.attempt_count == 2


def test_given_up_device_recovers_after_a_quiet_period() -> None:
    foreign = writers()
    now = raise_repeatedly(foreign, 10.0)

    foreign.detect(found(400, 400), now + 599.0)
    is_still_given_up = foreign.is_contested("a")
    foreign.detect(found(400, 400), now + 600.0)

    assert is_still_given_up
    assert not foreign.is_contested("a")


def test_every_raise_of_a_contested_device_is_reverted_at_the_next_poll() -> None:
    foreign = writers()
    now = raise_repeatedly(foreign, 10.0)
    foreign.record_write("a", 400, now)

    for second in range(15, 601, 15):
        (finding,) = foreign.detect(found(700, 700), now + second)
        assert isinstance(finding, ExternallyRaised)
        assert foreign.is_reduction_due("a")
        foreign.record_write("a", 400, now + second)

    assert foreign.is_contested("a")
    assert foreign.raised_watts("a") == 700


def test_raise_counts_before_the_device_applies_it() -> None:
    assert writers().detect(found(400, 700), 10.0) == (
        ExternallyRaised(device="a", watts=400, found_watts=700, attempt_count=1),
    )


def test_raise_of_a_confirmed_write_counts_within_the_settle_time() -> None:
    """Once the agent has read back its own power limit, any higher limit must be another program's.

    It detects that at once, without the usual wait after a write. Under a changing load, it writes
    so often that the wait might never end.
    """
    foreign = writers()

    assert foreign.detect(found(700, 700), 0.1) == ()  # the driver may not show the write yet
    assert foreign.detect(found(400, 400), 0.2) == ()
    assert foreign.detect(found(700, 400), 0.3) == ()  # an earlier write of ours, applied late
    (finding,) = foreign.detect(found(700, 700), 0.5)
    assert isinstance(finding, ExternallyRaised)
    assert foreign.detect(found(700, 700), 0.7) == ()


def test_higher_limit_after_a_read_gap_is_not_blamed_on_a_writer() -> None:
    foreign = writers()
    for cycle in range(1, 11):
        now = 30.0 * cycle
        foreign.detect([EnforcedLimit(device="a", enforced_watts=None, requested_watts=None)], now)

        assert foreign.detect(found(700, 700), now + 5.0) == (
            LimitReset(device="a", written_watts=400, found_watts=700),
        )
        foreign.record_write("a", 400, now + 5.0)

    assert not foreign.is_contested("a")
    (finding,) = foreign.detect(found(700, 700), 400.0)
    assert isinstance(finding, ExternallyRaised)


def test_lower_limit_after_a_read_gap_is_respected() -> None:
    foreign = writers()
    foreign.detect([EnforcedLimit(device="a", enforced_watts=None, requested_watts=None)], 10.0)

    (finding,) = foreign.detect(found(300, 300), 20.0)

    assert isinstance(finding, ExternallyLowered)


def test_operator_release_overrides_a_lower_external_limit() -> None:
    foreign = writers()
    foreign.detect(found(300, 300), 10.0)

    foreign.release("a")

    assert foreign.detect(found(300, 300), 20.0) == (
        LimitReset(device="a", written_watts=400, found_watts=300),
    )
    assert foreign.ceiling_watts("a") is None


def test_operator_can_reclaim_a_given_up_device() -> None:
    foreign = writers()
    raise_repeatedly(foreign, 10.0)

    foreign.release("a")

    assert not foreign.is_contested("a")
