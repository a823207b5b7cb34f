"""Plans, forecasts, measures and enforces power budgets.

A node's power control has four steps, each in a folder that imports only the folders before it.

1. `measure`: what the devices, the node and the rack draw, and what the devices would draw.
2. `plan`: `node_demand` asks the rack for watts. The protocol core, `cluster.power`, decides the
   node's cap, and `device_limits` splits that cap over the devices.
3. `enforce`: `cap_link` polls, `cap_writer` writes and confirms, and `setter` calls the driver.
4. `report`: the documents of `esnode power status`, and the audit log.

`node` runs the four steps, with the ledgers and the peers' reports in `rack`. `mode` decides why
the gate is closed, and jobs and schedulers wait on `gate`. `unmet` and `currents` check that the
guarantee holds.

The operator's planning is beside them: `budgets` (budgets and slots), `site` (the site file),
`wiring` (breakers and circuits), `forecast` (estimates), `recordings` (other tools' data for
those), `calibration`, and `curtailment` (temporary limits).
"""
