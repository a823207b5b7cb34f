"""The manual agrees with the program's settings, options, metrics and routes."""

import importlib.util
import json
import re
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import click
import pytest
from jsonschema import Draft202012Validator

from esnode.agent.api.status import describe
from esnode.cli import cli
from esnode.config import KEYS
from esnode.model.routes.table import DECLARED, ROUTES
from esnode.telemetry.degradation import KINDS
from esnode.telemetry.metrics import served_metrics
from tests.architecture.source_files import PACKAGES, ROOT, files
from tests.support.builders.snapshots import rich_snapshot


@pytest.fixture(scope="module")
def generator() -> ModuleType:
    spec = importlib.util.spec_from_file_location("generate", ROOT / "docs/_tools/generate.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "docs/_tools")  # as when it runs as a script
        spec.loader.exec_module(module)
    return module


@pytest.mark.parametrize(
    "name",
    [
        "internals/architecture.md",
        "configuration.md",
        "metrics.md",
        "../tests/reported-faults.md",
        "cli.md",
        "http-api.md",
        "json.md",
        "internals/documents.md",
        "job-fields.md",
        "codes.md",
        "openapi.json",
        "documents.schema.json",
    ],
)
def test_generated_pages_are_up_to_date(generator: ModuleType, name: str) -> None:
    page = (ROOT / "docs" / name).read_text(encoding="utf-8")

    assert page == generator.PAGES[name](), "run `python docs/_tools/generate.py`"


def configuration() -> str:
    return (ROOT / "docs" / "configuration.md").read_text(encoding="utf-8")


def test_every_key_with_its_flag_and_its_variable_is_documented() -> None:
    page = configuration()

    for key in KEYS.values():
        assert f"### {key.name}\n" in page or f"| `{key.name}` |" in page
        assert key.flag in page
        assert key.environment in page
        for older in (*dict(key.file_aliases), *key.environment_aliases):
            assert f"`{older}`" in page


def test_every_option_of_the_program_and_of_the_agent_is_documented() -> None:
    page = configuration()
    agent = cli.get_command(click.Context(cli), "agent")  # type: ignore[attr-defined]  # a group

    for command in (cli, agent):
        for option in command.params:
            older = {name for key in KEYS.values() for name, _ in key.file_aliases}
            if isinstance(option, click.Option) and option.name not in older:
                assert option.opts[0] in page


def test_documented_maximum_score_equals_number_of_degradation_kinds() -> None:
    page = (ROOT / "docs" / "monitoring" / "other-exporters.md").read_text(encoding="utf-8")

    assert f"the number of kinds of degradation, 0-{len(KINDS)} |" in page


def test_every_family_is_documented() -> None:
    page = (ROOT / "docs" / "metrics.md").read_text(encoding="utf-8")

    for metric in served_metrics(("esnode-core", "dcgm"), is_kubernetes=True):
        assert f"`{metric.name}`" in page


def test_http_reference_lists_exactly_the_declared_routes(generator: ModuleType) -> None:
    documented = {route for part in generator.read_api()["routes"].values() for route in part}

    assert documented == ROUTES.keys(), "edit docs/_tools/api.toml"


def test_a_routes_schema_is_spelled_only_in_its_declaration() -> None:
    schemas = {f'"{route.schema}"' for route in DECLARED if route.schema}
    paths = (path for path in files(*PACKAGES) if path.parent.name != "routes")
    sources = {path: path.read_text(encoding="utf-8") for path in paths}

    assert not [(name, schema) for name in sources for schema in schemas if schema in sources[name]]


def test_openapi_description_is_valid_and_has_the_documented_parameters(
    generator: ModuleType,
) -> None:
    from openapi_spec_validator import OpenAPIV31SpecValidator

    OpenAPIV31SpecValidator(json.loads(generator.PAGES["openapi.json"]())).validate()

    api = generator.read_api()
    texts = {route: text for part in api["routes"].values() for route, text in part.items()}
    assert api["operations"].keys() <= texts.keys()
    for route, text in texts.items():
        details = api["operations"].get(route, {})
        query = {name.rstrip("!") for name in details.get("query", ())}
        assert set(re.findall(r"`\?([^=`]+)=", text)) <= query, route
        assert "Body:" not in text or details["body"], route


def test_published_schema_checks_a_document_by_its_format() -> None:
    schema = json.loads((ROOT / "docs" / "documents.schema.json").read_text(encoding="utf-8"))
    status = describe(rich_snapshot(), hostname="n1", unix_seconds=2e9, uptime_seconds=1)
    document = json.loads(json.dumps(status))
    validator = Draft202012Validator(schema)

    validator.validate(document)
    assert not validator.is_valid(document | {"cpu_cores": "many"})
    assert not validator.is_valid(document | {"schema": "esnode.report/1"})


def test_json_reference_lists_exactly_the_schemas_in_the_source(generator: ModuleType) -> None:
    schema = re.compile(r"\besnode\.[a-z_.-]+/\d+")
    source = "".join(path.read_text(encoding="utf-8") for path in files(*PACKAGES))
    pages = generator.render_json() + generator.render_internal_json()

    assert set(schema.findall(pages)) == set(schema.findall(source))


def test_json_reference_names_only_commands_that_print_json(generator: ModuleType) -> None:
    commands = dict(generator.commands(cli))

    for lines in generator.read_api()["commands"].values():
        for line in lines:
            name, *flags = re.split(r" (?=--)", f"esnode {line} --json")
            assert set(flags) <= {flag for one in commands[name].params for flag in one.opts}, line


def test_manual_builds_without_broken_links_or_unlisted_pages(tmp_path: Path) -> None:
    pytest.importorskip("mkdocs", reason="needs the docs extra")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(tmp_path)]

    built = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert built.returncode == 0, built.stderr


def test_pages_named_outside_the_manual_exist() -> None:
    deployment = (path for path in (ROOT / "deploy").rglob("*") if path.is_file())

    assert [
        (path.name, page)
        for path in (*files(*PACKAGES), *ROOT.glob("*.md"), *deployment)
        for page in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text("utf-8", errors="replace"))
        if not (ROOT / page).exists()
    ] == []


def prose_of(page: Path) -> str:
    return re.sub(r"(?s)```.*?```", "", page.read_text(encoding="utf-8"))


def anchors_of(page: Path) -> set[str]:
    """Return the anchors that GitHub gives a page's headings."""
    headings = re.findall(r"(?m)^#+ (.*)", prose_of(page))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_pages_outside_the_manual_have_no_broken_links() -> None:
    pages = (*ROOT.glob("*.md"), *ROOT.glob(".ci/*.md"), *(ROOT / "tests").rglob("*.md"))
    link = re.compile(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)")

    assert [
        (page.name, path, anchor)
        for page in pages
        for path, anchor in link.findall(prose_of(page))
        for target in [page.parent / path if path else page]
        if not target.exists() or (anchor and anchor not in anchors_of(target))
    ] == []


def test_source_and_test_files_named_in_the_manual_exist() -> None:
    pages = (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *(ROOT / "tests").rglob("*.md"))
    source = re.compile(r"`((?:esnode|cluster|simulations|tests|deploy|\.ci)/[\w./-]+)`")
    # The page on test coverage gives its paths below `tests`.
    test = re.compile(r"`((?:e2e|integration|unit)/[\w./-]+)`")
    node_label = "esnode/rack"

    assert [
        (page.name, name)
        for page in pages
        for pattern, folder in ((source, ROOT), (test, ROOT / "tests"))
        for name in pattern.findall(page.read_text(encoding="utf-8"))
        if name != node_label and not (folder / name).exists()
    ] == []


def test_chart_shows_the_figures_of_the_benchmark_table() -> None:
    page = (ROOT / "docs/benchmarks/allocation.md").read_text(encoding="utf-8")
    chart = (ROOT / "docs" / "images" / "work.svg").read_text(encoding="utf-8")
    table = page[page.index("| Budget or trace |") :].partition("\n\n")[0]
    charted = re.findall(r"\d+\.\d", table)

    assert sorted(re.findall(r">(\d+\.\d)</text>", chart)) == sorted(charted), (
        "run `python docs/_tools/figures.py`"
    )
