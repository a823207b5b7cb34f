"""Per module and dataclass: released fields, and the names that the source declares."""

FIELDS: dict[str, dict[str, dict[str, str]]] = {
    "cluster.gossip.members": {
        "Member": {"heard_seconds": "last_contact_seconds", "introduction": "identity"},
    },
    "cluster.gossip.view": {
        "MemberView": {"heard_age_seconds": "contact_age_seconds"},
    },
    "cluster.membership.peer": {
        "PersistRecords": {"papers": "records"},
    },
    "cluster.membership.roster_delta": {
        "RosterDelta": {"papers": "membership_records"},
    },
    "cluster.node.state_store": {
        "PersistedClusterState": {"papers": "records"},
    },
    "cluster.rack.ledger.commands": {
        "BudgetSet": {"currency": "domain_id"},
        "ChangeFinished": {"currency": "domain_id"},
        "ChangePrepared": {"currency": "domain_id"},
        "GenesisCommand": {"currency": "domain_id"},
        "JoinCommand": {"currency": "domain_id"},
        "RetireCommand": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.domain_config": {
        "DomainConfig": {"founded": "genesis"},
    },
    "cluster.rack.ledger.ledger": {
        "LedgerView": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.messages": {
        "RollbackResponse": {"known_life": "known_incarnation", "life": "incarnation"},
        "SignedClosingStatement": {"currency": "domain_id"},
        "SignedSwitch": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.state": {
        "Credited": {"giver": "donor"},
        "LedgerSnapshot": {"book": "state"},
        "LedgerState": {"currency": "domain_id"},
    },
    "cluster.rack.migration.destination": {
        "FetchCheckpoint": {"giver": "source"},
        "InboundRecord": {"giver": "source"},
        "InboundReservation": {"giver": "source"},
        "JobOwnership": {"giver": "source"},
        "Progress": {"trouble": "error"},
    },
    "cluster.rack.migration.messages": {
        "Commit": {"right": "signed_token"},
    },
    "cluster.rack.migration.ownership": {
        "OwnershipToken": {"giver": "source", "taker": "destination"},
        "SignedOwnershipToken": {"right": "token"},
    },
    "cluster.rack.migration.policy": {
        "NodeConditions": {"mates_moving_count": "peers_migrating_count"},
    },
    "cluster.rack.power_effects": {
        "EmergencyChanged": {"currency": "domain_id"},
        "EntryPersisted": {"currency": "domain_id"},
        "PersistEntry": {"currency": "domain_id"},
        "SendMessage": {"currency": "domain_id"},
    },
    "cluster.rack.report": {
        "NodeReport": {"heard_age_seconds": "contact_age_seconds"},
    },
    "cluster.rack.rows": {
        "AccountReport": {"wants": "demand"},
        "Credit": {"giver": "donor"},
    },
}
