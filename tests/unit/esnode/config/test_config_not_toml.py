"""YAML or other non-TOML syntax in the configuration gives the line and a correction."""

from pathlib import Path

import pytest

from tests.support.builders.config_files import problems_of

QUOTES = '; put text in quotes, e.g. "5s"'


@pytest.mark.parametrize(
    ("text", "line", "hint"),
    [
        pytest.param(
            "# ours\nscrape_interval: 5s", 2, "; write KEY = VALUE, not KEY: VALUE", id="yaml"
        ),
        pytest.param("enable_gpu = True", 1, "; write true or false in lower case", id="python"),
        pytest.param("scrape_interval = 5s", 1, QUOTES, id="shell"),
        pytest.param("log_level = debug\nenable_cpu = true", 1, QUOTES, id="ini"),
        pytest.param(
            "log_level = 'info'\nlog_level = 'debug'\n\n",
            2,
            "duplicate key 'log_level'; keep one",
            id="twice",
        ),
        pytest.param('log_level = "info', 1, "Unterminated string", id="open-quotes"),
    ],
)
def test_non_toml_syntax_gets_a_fix_hint(tmp_path: Path, text: str, line: int, hint: str) -> None:
    (problem,) = problems_of(tmp_path, file=text)

    assert problem.startswith(f"esnode.toml:{line}: is not valid TOML: ")
    assert problem.endswith(hint)


def test_syntax_error_does_not_leak_values(tmp_path: Path) -> None:
    (problem,) = problems_of(tmp_path, file="orchestrator.token = hunter2")

    assert "hunter2" not in problem


def test_unknown_section_is_distinguished_from_unknown_key(tmp_path: Path) -> None:
    problems = problems_of(tmp_path, file="\n[agent]\nscrape_interval = '5s'")

    assert problems == [
        "esnode.toml:2: there is no section [agent]; write its keys above all [...]"
    ]
