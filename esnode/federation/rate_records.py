"""The operator record that sets a cluster's prices and carbon intensity."""

from collections.abc import Iterable, Mapping
from contextlib import suppress

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from esnode.base.inputs.errors import BadValue
from esnode.config.cluster_rates import RATE_KEYS, RateSettings, parse_rate

KIND = "cluster-rates"

type RateChanges = Mapping[str, float | str | None]
"""None removes a key. A record has only changes, so concurrent ones for other keys all apply."""


def encode_rate_record(changes: RateChanges) -> OpaqueCommand:
    """Encode each value as text, because the codec has no decimals."""
    pairs = tuple((key, None if value is None else str(value)) for key, value in changes.items())
    return OpaqueCommand(kind=KIND, body=encode_document((1, pairs)))


def decode_rate_record(body: bytes) -> RateChanges:
    """Return a record's changes, or raise `Malformed`. Keys other than the rates are dropped."""
    changes: dict[str, float | str | None] = {}
    match decode_document(body):
        case (1, tuple() as pairs):
            pass
        case _:
            raise Malformed("unsupported format; upgrade this agent")
    for pair in pairs:
        match pair:
            case (str() as key, _) if key not in RATE_KEYS:
                continue
            case (str() as key, None):
                changes[key] = None
            case (str() as key, str() as text):
                try:
                    changes[key] = parse_rate(key, text)
                except BadValue as error:
                    raise Malformed(f"{key} {error}") from None
            case _:
                raise Malformed("a setting is not a key with a value")
    return changes


def changed_rates(rates: RateSettings, changes: RateChanges) -> RateSettings:
    """Return the rates after a record."""
    return {key: value for key, value in {**rates, **changes}.items() if value is not None}


def rates_in(records: Iterable[SignedRecord]) -> RateSettings:
    """Return the rates that an operator log sets. A malformed record changes none."""
    rates: RateSettings = {}
    for statement in (signed.record.statement for signed in records):
        if isinstance(statement, OpaqueCommand) and statement.kind == KIND:
            with suppress(Malformed):
                rates = changed_rates(rates, decode_rate_record(statement.body))
    return rates


def describe_changes(changes: RateChanges) -> str:
    """Describe changes, as in `gpu_price_per_hour = 2.5; not set: energy_price_currency`."""
    values = ", ".join(f"{key} = {value}" for key, value in changes.items() if value is not None)
    removed = ", ".join(key for key, value in changes.items() if value is None)
    return "; ".join(filter(None, (values, removed and f"not set: {removed}")))


def describe_rate_record(body: bytes) -> str:
    """Describe a record for events and logs."""
    try:
        return f"cluster settings: {describe_changes(decode_rate_record(body)) or 'no change'}"
    except Malformed as error:
        return f"{KIND} ignored ({error})"


class ClusterRates:
    """Follows the rates of the operator log, and reads that log only after it has changed."""

    def __init__(self) -> None:
        self.rates: RateSettings = {}
        self._records: object = None

    def follow(self, records: Iterable[SignedRecord]) -> bool:
        """Take the log's present records; return whether the rates have changed."""
        if records is self._records:
            return False
        self._records = records
        before, self.rates = self.rates, rates_in(records)
        return self.rates != before
