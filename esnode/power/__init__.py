"""Enforces this node's share of its rack's power budget.

Power control has four steps, each in a folder that imports only the folders before it.

1. `measure`: what the devices, the node and the rack draw, and what the devices would draw.
2. `plan`: `node_demand` asks the rack for watts. The protocol core, `cluster.rack.power`, decides
   the node's cap, and `device_limits` splits that cap over the devices.
3. `enforce`: `cap_link` polls, `cap_writer` writes and confirms, and `setter` calls the driver.
4. `report`: the documents of `esnode power status`, and the audit log.

These run the four steps:

- `controller` follows the node through boots, clusters and budgets, with the help of `lifecycle`.
- `governor` runs the protocol core under a budget. `rack` has its ledgers and the peers' reports.
- `_mode` decides why the gate is closed; jobs and schedulers wait on `gate`.
- `_handover` keeps the site's own limits until every node enforces.
- `_departure` decides when a drained or stopping node returns its shares.
- `limit_manager` holds the limits that thermal control, policies, jobs and calibration claim. Under
  a budget `governor` applies them; without one it passes them to `cap_writer` itself.
- `view`, `stats`, `readiness`, `_held_back` and `_gossip_state` read the node for status, metrics,
  probes and peers.

The operator's planning is beside them: `admin` (budgets and slots), `site` (the site file),
`capacity` (estimates) and `curtailment` (temporary limits).
"""
