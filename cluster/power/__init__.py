"""The protocol by which nodes divide a power budget among themselves. No I/O.

`rack_power.RackPower` decides a node's cap. It has one `domain` for each budget over the node,
and returns `effects`. A watt moves in four steps:

1. `rows`: each node reports its shares and its demand. `rack_exchange` relays them between racks.
2. `rebalancing` proposes transfers towards the targets of `fair_share`, `gangs` or `equal_shares`.
3. `actuator` lowers the donor's cap, and knows when the hardware has settled.
4. `ledger` debits, grants and credits the shares. It also reads budgets and slots from the operator
   log. Only this step and the previous one uphold the budget; `conservation` checks the result.

These only lower a cap below what the node's shares are worth:

- `limit_schedule` and `limit_enforcer`: temporary limits, and the fallback that `feeds` triggers.
- `confirmed`: the budget at which a silent member counts, and for which its peers compensate.
- `continuous_budget`, `regulator` and `minute_account`: the mean draw under a peak.
- `emergency`: the throttle after a `meter` has shown an overload, as deep as `lasting_load` needs.
- `freeze`: static caps on an operator's command.

Beside them, `units`, `domain_ids` and `declarations` name shares, domains and the site file's
records, and `enforcement_grade` says how well a budget is enforced.
"""
