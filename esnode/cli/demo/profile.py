"""The efficiency profile that the demo's agents follow."""

PROFILE = """\
apiVersion: v1
kind: EfficiencyProfile
metadata: {name: demo, version: "1"}
policies:
  - name: hot-gpu
    target: gpu_temp_celsius
    condition: "> 82°C"
    severity: critical
    action: {type: alert, message: GPU is too hot; check its fans}
  - name: save-energy
    action: {type: optimize_power, max_slowdown: 5%}
"""
