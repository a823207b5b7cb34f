"""Any response from an inference server gives a reading or a one-line error."""

from hypothesis import given
from hypothesis import strategies as st

from esnode.model.readings.app import AppReading
from esnode.telemetry.collectors.app import parse_exposition
from esnode.telemetry.collectors.app_dialects import KNOWN_NAMES, read_samples
from esnode.telemetry.collectors.base import CollectFailed

NAMES = st.sampled_from([*sorted(KNOWN_NAMES), "acme_prompt_tokens_total", "up"])
FRAGMENTS = st.one_of(
    NAMES,
    st.sampled_from([*'{}",=\\ \t\n#', "model", "NaN", "+Inf", "1e400", "-1", "7", "le="]),
    st.text(max_size=5),
)


def scrape(body: bytes) -> AppReading | str:
    """Return the reading, or the message of the failure."""
    try:
        return read_samples("here", parse_exposition("here", body))
    except CollectFailed as error:
        return str(error)


@given(st.lists(FRAGMENTS, max_size=30).map("".join))
def test_arbitrary_text_gives_a_reading_or_one_line_error(text: str) -> None:
    outcome = scrape(text.encode("utf-8", "replace"))

    if isinstance(outcome, str):
        assert outcome.startswith("here: line ")
        assert "\n" not in outcome
    else:
        assert all(count.tokens_total >= 0 for count in outcome.tokens)
        assert outcome.requests_running is None or outcome.requests_running >= 0


@given(st.binary(max_size=200))
def test_arbitrary_bytes_give_a_reading_or_one_line_error(body: bytes) -> None:
    outcome = scrape(body)

    assert isinstance(outcome, AppReading) or outcome.startswith("here: line ")


@given(NAMES, st.text(max_size=20), st.floats(min_value=0, max_value=1e15))
def test_a_well_formed_line_is_always_understood(name: str, model: str, value: float) -> None:
    escaped = model.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    body = f'{name}{{model_name="{escaped}"}} {value!r}\n'.encode("utf-8", "replace")

    samples = list(parse_exposition("here", body))

    assert [sample.value for sample in samples] == ([] if name == "up" else [value])
