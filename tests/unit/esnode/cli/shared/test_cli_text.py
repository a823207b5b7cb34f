"""Control characters in untrusted text are escaped, and long text is wrapped or clipped."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from esnode.agent.api.status import describe
from esnode.cli import cli
from esnode.cli.live import at_size
from esnode.cli.shared.text import echo_colored
from esnode.model.readings.snapshot import Snapshot
from esnode.views.text.text import printable, table, wrapped
from tests.support.fakes.agent_api import fake_agent


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        pytest.param("cannot start: \x1b[2Jx: No such file", "cannot start: ?[2Jx: No such file"),
        pytest.param("a\r\x08b\x07", "a??b?"),
        pytest.param("\u202eevil", "?evil"),
        pytest.param("\udcff", "?"),
        pytest.param("Größe 5 µs\nnext", "Größe 5 µs\nnext"),
    ],
)
def test_printable_replaces_control_characters(text: str, shown: str) -> None:
    assert printable(text) == shown


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        pytest.param("as it is", "as it is", id="short"),
        pytest.param(
            "  rdma: no adapter", "  rdma: no\n    adapter", id="keeps-what-it-begins-with"
        ),
        pytest.param("a  b  c  d  e  f", "a  b  c  d\n    e  f", id="keeps-columns"),
        pytest.param("/proc/1/mountinfo", "/proc/1/mountinfo", id="one-long-word"),
        pytest.param(
            "\x1b[31mten  marks\x1b[0m", "\x1b[31mten  marks\x1b[0m", id="colours-take-no-room"
        ),
    ],
)
def test_lines_are_broken_between_words(text: str, shown: str) -> None:
    assert wrapped(text, 12) == shown


def test_long_cell_overflows_without_widening_its_column() -> None:
    rows = [["a", "1"], ["b" * 9, "2"]]

    assert table(["X", "Y"], rows).splitlines()[1] == "a          1"
    assert table(["X", "Y"], rows, widest={0: 4}).splitlines() == ["X  Y", "a  1", "bbbbbbbbb  2"]


def test_clipped_screen_keeps_its_top_and_counts_hidden_lines() -> None:
    text = "\n".join(f"line {number}" for number in range(30))

    lines = at_size(text, columns=80, rows=24).splitlines()

    assert (len(lines), lines[0], lines[-1]) == (23, "line 0", "(and 8 lines more)")
    assert at_size(text, columns=80, rows=31) == text


STEERING = "x\x1b[31mred\x1b]0;title\x07\nnext"


def test_control_characters_in_tags_are_escaped(tmp_path: Path) -> None:
    document = describe(
        Snapshot(taken_at_seconds=1.0, sequence=1),
        hostname="node-07",
        unix_seconds=1_800_000_000.0,
        uptime_seconds=1.0,
    )
    document["tags"] = {"a": STEERING}
    with fake_agent(tmp_path, answers={"/status": (200, document)}) as agent:
        result = CliRunner().invoke(cli, ["status", "--agent", agent.url], color=True)

    assert result.output.splitlines()[1] == "a=x?[31mred?]0;title??next"


def test_control_characters_in_config_values_are_escaped(
    tmp_path: Path,
) -> None:
    file = tmp_path / "esnode.toml"
    file.write_text(f"tags = {{ a = {json.dumps(STEERING)} }}")

    result = CliRunner().invoke(cli, ["config", "show", "--config", str(file)], color=True)

    assert result.exit_code == 0
    assert "\x1b" not in result.output
    assert not any(line.startswith("next") for line in result.output.splitlines())


def test_screen_output_keeps_only_own_color_codes(capsys: pytest.CaptureFixture[str]) -> None:
    echo_colored("\x1b[31mred\x1b[0m\x1b]0;title\x07")

    assert capsys.readouterr().out == "red?]0;title?\n"
