"""The escrow ledger of a power domain, whose total shares can never grow.

Start with `ledger`, which defines the terms and has the state machine and the proof sketch.

- `account` holds the node's durable `state`, and the writes that are still pending.
- `transfers`, `closing` and `rollback_detection` are the three protocols that act on the account.
- `commands` are the operator's records. `domain_config` and `layout` derive budget and slots from
  them.
- `messages`, `row_wire`, `rack_report` and `state_wire` are the wire and disk formats.
"""
