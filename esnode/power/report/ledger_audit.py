"""Audit representation of ledger entries. Kinds and fields may only be added."""

from cluster.power.ledger.state import (
    BudgetTaken,
    Complied,
    Credited,
    Debited,
    Froze,
    LedgerEntry,
    MemberAdded,
    Opened,
    Quarantined,
    Switched,
)


def describe_entry(entry: LedgerEntry) -> tuple[str, dict[str, object]] | None:
    """Return an entry's audit kind and fields, or None for bookkeeping entries."""
    match entry:
        case Debited(to=to, sequence=sequence, shares=shares):
            return "given", {"to": to.hex(), "sequence": sequence, "shares": shares}
        case Credited(donor=donor, sequence=sequence, shares=shares):
            return "taken", {"giver": donor.hex(), "sequence": sequence, "shares": shares}
        case BudgetTaken(version=version):
            return "budget", {"version": version.sequence, "shared_watts": version.watts}
        case Complied(version=version):
            return "complied", {"version": version.sequence, "shared_watts": version.watts}
        case Opened(epoch=epoch, own_shares=shares):
            return "opened", {"epoch": list(epoch), "shares": shares}
        case Switched(epoch=epoch, own_shares=shares):
            return "epoch", {"epoch": list(epoch), "shares": shares}
        case MemberAdded(node_id=node_id):
            return "joined", {"node": node_id.hex()}
        case Froze(frozen=frozen):
            return "closing", {"rank": frozen.rank}
        case Quarantined(reason=reason):
            return "quarantined", {"reason": reason}
        case _:
            return None
