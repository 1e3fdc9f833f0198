# Three nodes on one private network:
#   docker/build.sh            builds the image dunlin:local
#   docker/certs.sh            creates docker/certs/ and docker/.env, once
#   docker-compose -f docker/compose.yaml up -d
x-node: &node
  image: ${DUNLIN_IMAGE:-dunlin:local}
  restart: "no"
  # The owner of the keys, in the group that may write to the volume.
  user: "${DUNLIN_USER:-65532}:65532"
  # node.memory follows this limit. With less, the largest values do not fit in a request.
  mem_limit: ${DUNLIN_MEMORY:-2g}
  # On SIGTERM, a node completes pending client requests and flushes its memtables to disk.
  stop_grace_period: 5m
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
    environment: { <<: *environment, DUNLIN_NODE__NAME: n1, DUNLIN_INTERNODE__ADDRESS: "n1:7000", DUNLIN_INTERNODE__CERTIFICATE: /run/secrets/n1.crt, DUNLIN_INTERNODE__KEY: /run/secrets/n1.key }
    volumes: ["n1:/var/lib/dunlin", "./dunlin.toml:/etc/dunlin/dunlin.toml:ro"]
    secrets: [ca.crt, n1.crt, n1.key]
    ports:
      - "127.0.0.1:${DUNLIN_HTTP_PORT:-9040}:9040"
      - "127.0.0.1:${DUNLIN_PORT:-9041}:9041"
      - "127.0.0.1:${DUNLIN_CQL_PORT:-9042}:9042"
  n2:
    <<: *node
    hostname: n2
    environment: { <<: *environment, DUNLIN_NODE__NAME: n2, DUNLIN_INTERNODE__ADDRESS: "n2:7000", DUNLIN_INTERNODE__CERTIFICATE: /run/secrets/n2.crt, DUNLIN_INTERNODE__KEY: /run/secrets/n2.key }
    volumes: ["n2:/var/lib/dunlin", "./dunlin.toml:/etc/dunlin/dunlin.toml:ro"]
    secrets: [ca.crt, n2.crt, n2.key]
  n3:
    <<: *node
    hostname: n3
    environment: { <<: *environment, DUNLIN_NODE__NAME: n3, DUNLIN_INTERNODE__ADDRESS: "n3:7000", DUNLIN_INTERNODE__CERTIFICATE: /run/secrets/n3.crt, DUNLIN_INTERNODE__KEY: /run/secrets/n3.key }
    volumes: ["n3:/var/lib/dunlin", "./dunlin.toml:/etc/dunlin/dunlin.toml:ro"]
    secrets: [ca.crt, n3.crt, n3.key]
volumes: { n1: , n2: , n3: }
networks: { ring: }
# A node gets only its own key. That of the CA could issue certificates for new members.
secrets:
  ca.crt: { file: "${DUNLIN_CERTS:-./certs}/ca.crt" }
  n1.crt: { file: "${DUNLIN_CERTS:-./certs}/n1.crt" }
  n1.key: { file: "${DUNLIN_CERTS:-./certs}/n1.key" }
  n2.crt: { file: "${DUNLIN_CERTS:-./certs}/n2.crt" }
  n2.key: { file: "${DUNLIN_CERTS:-./certs}/n2.key" }
  n3.crt: { file: "${DUNLIN_CERTS:-./certs}/n3.crt" }
  n3.key: { file: "${DUNLIN_CERTS:-./certs}/n3.key" }
