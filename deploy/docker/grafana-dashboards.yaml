apiVersion: 1
providers:
  - name: esnode
    type: file
    options: {path: /etc/dashboards}
