# A capped rack of three simulated nodes, with Prometheus on localhost:9090 and Grafana on localhost:3000:
#   deploy/build.sh --format tar && docker compose -f deploy/docker/compose.yaml up
name: esnode

x-esnode: &esnode
  build: {context: ../../dist, dockerfile: ../deploy/docker/Dockerfile}
  environment:
    ESNODE_HARDWARE: simulated:h100x2
  volumes:
    - state:/var/lib/esnode
    - ./create-rack.sh:/create-rack.sh:ro

services:
  n1:
    <<: *esnode
    command: agent --state-dir /var/lib/esnode/n1
  n2:
    <<: *esnode
    command: agent --state-dir /var/lib/esnode/n2
  n3:
    <<: *esnode
    command: agent --state-dir /var/lib/esnode/n3

  create-rack:
    <<: *esnode
    entrypoint: [sh, /create-rack.sh, /var/lib/esnode, "n1:7947"]
    depends_on: [n1, n2, n3]
    restart: on-failure

  prometheus:
    image: docker.io/prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../../docs/dashboards/alerts.yaml:/etc/prometheus/alerts.yaml:ro

  grafana:
    image: docker.io/grafana/grafana:11.6.0
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/dashboards/grafana-esnode-rack-power.json
    volumes:
      - ./grafana-datasource.yaml:/etc/grafana/provisioning/datasources/esnode.yaml:ro
      - ./grafana-dashboards.yaml:/etc/grafana/provisioning/dashboards/esnode.yaml:ro
      - ../../docs/dashboards:/etc/dashboards:ro

volumes:
  state:
