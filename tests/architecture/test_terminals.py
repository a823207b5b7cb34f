"""Commands print only through the helper that escapes terminal control characters."""

import ast
from pathlib import Path

from tests.architecture.source_files import files, name_of, tree_of

PRINTS = "esnode/cli/shared/text.py"
OTHERWISE = {
    "esnode/cli/__init__.py": "the standard output has just failed",
    "esnode/cli/jobs/logs.py": "the output of somebody's own job, with its colours",
}
"""Files that may write to the terminal directly, each with the reason."""
WAYS = ("click.echo", "click.secho", "print", "sys.stdout.write", "sys.stderr.write")


def ways_used(path: Path) -> set[str]:
    calls = (node for node in ast.walk(tree_of(path)) if isinstance(node, ast.Call))
    return {name for one in calls if (name := ast.unparse(one.func)) in WAYS}


def test_commands_print_only_through_the_escaping_helper() -> None:
    found = {name_of(path) for path in files("esnode/cli") if ways_used(path)}

    assert found == {PRINTS, *OTHERWISE}
