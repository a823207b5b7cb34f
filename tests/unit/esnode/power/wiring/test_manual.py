"""The manual's example site files give the budgets that the manual states.

The shipped alert rule also fires for each kind of unprotected breaker.
"""

import re

import pytest

from esnode.power.site.file import parse_site
from esnode.power.unmet.kinds import TRAITS, Effect
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.views.manual import manual_page

PAGE = manual_page("power/site-file.md")
SITE_FILES = [text for text in re.findall(r"(?s)```toml\n(.*?)```", PAGE) if "[racks." in text]


def test_site_files_of_the_manual_give_their_budgets():
    budgets = [parse_site(text, "site.toml")["rack:r01"].budget_watts for text in SITE_FILES]

    assert budgets == [23_278, 17_292, 36_800, 138_009]


@pytest.mark.parametrize(
    "kind", [kind for kind, traits in TRAITS.items() if traits.effect is Effect.EXPOSES_BREAKER]
)
def test_alert_rule_fires_for_each_exposed_breaker(kind):
    rules = (REPOSITORY / "docs/dashboards/alerts.yaml").read_text(encoding="utf-8")
    patterns = re.findall(r'esnode_rack_power_unmet_condition\{.*kind=~"(.*?)"', rules)
    if TRAITS[kind].has_own_alert:
        patterns = re.findall(r'esnode_node_condition\{kind="(.*?)"', rules)

    assert any(re.fullmatch(pattern, kind) for pattern in patterns)
