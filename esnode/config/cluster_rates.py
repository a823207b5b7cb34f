"""The settings that an operator can set for a whole cluster: prices and the carbon intensity.

They rank below everything that a node sets itself. No other key is accepted, because an operator
key must gain no right over a node.
"""

from collections.abc import Mapping
from typing import Any, cast

from cluster.base.structs import replace
from esnode.base.inputs.errors import BadValue
from esnode.config.keys import KEYS, Config
from esnode.config.load import LoadedConfig, Origin

type RateSettings = Mapping[str, float | str]
"""The values that are set, by key."""

CURRENCY = "energy_price_currency"
PRICES = ("energy_price_per_kilowatt_hour", "gpu_price_per_hour")
RATE_KEYS = (*PRICES, CURRENCY, "carbon_intensity_grams_per_kilowatt_hour")
CURRENCY_CHARACTERS_MAX = 16
SOURCE = "cluster"
"""The `Origin.source` of a value that comes from the cluster."""


def parse_rate(key: str, text: str) -> float | str:
    """Parse the value of one of `RATE_KEYS`. Raises `BadValue`."""
    value = cast("float | str", KEYS[key].parse(text))
    if isinstance(value, str) and (len(value) > CURRENCY_CHARACTERS_MAX or not value.isprintable()):
        raise BadValue(f"must have at most {CURRENCY_CHARACTERS_MAX} printable characters")
    return value


def currency_of(rates: RateSettings) -> str:
    """Return the currency of these prices."""
    return str(rates.get(CURRENCY, Config().energy_price_currency))


def own_rates(loaded: LoadedConfig) -> RateSettings:
    """Return what a node's flags, variables and file set."""
    return {
        key: getattr(loaded.config, key)
        for key in RATE_KEYS
        if loaded.origins[key].source not in ("default", SOURCE)
    }


def taken_rates(cluster: RateSettings, own: RateSettings) -> RateSettings:
    """Return those of the cluster's rates that apply on a node with these own ones.

    A node has one currency. If it sets a price or the currency, it takes no price in another.
    """
    has_own_currency = any(key in own for key in (CURRENCY, *PRICES))
    is_other_currency = has_own_currency and currency_of(own) != currency_of(cluster)
    refused = {*own, CURRENCY, *PRICES} if is_other_currency else own.keys()
    return {key: value for key, value in cluster.items() if key not in refused}


def with_cluster_rates(loaded: LoadedConfig, cluster: RateSettings) -> LoadedConfig:
    """Add a cluster's rates to the settings that a node has loaded."""
    taken: Mapping[str, Any] = taken_rates(cluster, own_rates(loaded))
    return replace(
        loaded,
        config=replace(loaded.config, **taken),
        origins={**loaded.origins, **dict.fromkeys(taken, Origin(source=SOURCE, where=""))},
        cluster_rates=cluster,
    )
