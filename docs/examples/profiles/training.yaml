# yaml-language-server: $schema=../../profile.schema.json
apiVersion: v1
kind: EfficiencyProfile
metadata:
  name: training
  version: "1"
  description: Run each job at its most efficient power limit, at most 5% slower.
selectors:
  match_labels: {kind: esnode}
policies:
  - name: save-energy
    severity: info
    action:
      type: optimize_power
      parameters: {max_slowdown: 5%}
