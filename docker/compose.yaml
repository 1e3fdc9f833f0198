# Three nodes on one private network. Certificates first (once):
#   docker/certs.sh            creates docker/certs/ with the built `dunlin`
#   docker/build.sh            builds the image dunlin:local
#   docker-compose -f docker/compose.yaml up -d
version: "3.8"
x-node: &node
  image: ${DUNLIN_IMAGE:-dunlin:local}
  restart: "no"
  networks: [ring]
  healthcheck:
    test: ["CMD", "/usr/bin/nodetool", "ready"]
    interval: 1s
    timeout: 3s
    retries: 60
x-environment: &environment
  DUNLIN_CLUSTER__NAME: compose
  DUNLIN_CLUSTER__SEEDS: "n1:7000,n2:7000"
  DUNLIN_NODE__DATA_DIR: /var/lib/dunlin
  # The three nodes share one machine; by default each would take three quarters of its cores.
  DUNLIN_NODE__WORKERS: "${DUNLIN_WORKERS:-1}"
  DUNLIN_CLIENT__ADDRESS: "0.0.0.0:9041"
  # Only the containers of this network, and this machine, reach the client ports.
  DUNLIN_CLIENT__ALLOW_PLAINTEXT: "true"
  DUNLIN_CLIENT__ALLOW_ANONYMOUS: "true"
services:
  n1:
    <<: *node
    hostname: n1
    environment: { <<: *environment, DUNLIN_NODE__NAME: n1, DUNLIN_INTERNODE__ADDRESS: "n1:7000", DUNLIN_INTERNODE__CERTIFICATE: /etc/dunlin/certs/n1.crt, DUNLIN_INTERNODE__KEY: /etc/dunlin/certs/n1.key }
    volumes: ["n1:/var/lib/dunlin", "${DUNLIN_CERTS:-./certs}:/etc/dunlin/certs:ro", "./dunlin.toml:/etc/dunlin/dunlin.toml:ro"]
    ports:
      - "127.0.0.1:${DUNLIN_HTTP_PORT:-9040}:9040"
      - "127.0.0.1:${DUNLIN_PORT:-9041}:9041"
      - "127.0.0.1:${DUNLIN_CQL_PORT:-9042}:9042"
  n2:
    <<: *node
    hostname: n2
    environment: { <<: *environment, DUNLIN_NODE__NAME: n2, DUNLIN_INTERNODE__ADDRESS: "n2:7000", DUNLIN_INTERNODE__CERTIFICATE: /etc/dunlin/certs/n2.crt, DUNLIN_INTERNODE__KEY: /etc/dunlin/certs/n2.key }
    volumes: ["n2:/var/lib/dunlin", "${DUNLIN_CERTS:-./certs}:/etc/dunlin/certs:ro", "./dunlin.toml:/etc/dunlin/dunlin.toml:ro"]
  n3:
    <<: *node
    hostname: n3
    environment: { <<: *environment, DUNLIN_NODE__NAME: n3, DUNLIN_INTERNODE__ADDRESS: "n3:7000", DUNLIN_INTERNODE__CERTIFICATE: /etc/dunlin/certs/n3.crt, DUNLIN_INTERNODE__KEY: /etc/dunlin/certs/n3.key }
    volumes: ["n3:/var/lib/dunlin", "${DUNLIN_CERTS:-./certs}:/etc/dunlin/certs:ro", "./dunlin.toml:/etc/dunlin/dunlin.toml:ro"]
volumes: { n1: , n2: , n3: }
networks: { ring: }
