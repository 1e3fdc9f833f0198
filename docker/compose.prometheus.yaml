# Adds Prometheus, with Dunlin's alerts, at http://127.0.0.1:9090:
#   docker-compose -f docker/compose.yaml -f docker/compose.prometheus.yaml up -d
# The metrics ports listen on the containers' network. The admin ports stay on loopback.
services:
  n1:
    environment: { DUNLIN_METRICS__ADDRESS: "0.0.0.0:9180" }
  n2:
    environment: { DUNLIN_METRICS__ADDRESS: "0.0.0.0:9180" }
  n3:
    environment: { DUNLIN_METRICS__ADDRESS: "0.0.0.0:9180" }
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command: [--config.file=/etc/prometheus/prometheus.yaml, --storage.tsdb.path=/prometheus]
    networks: [ring]
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yaml:ro
      - ../conf/prometheus/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus
volumes: { prometheus: }
