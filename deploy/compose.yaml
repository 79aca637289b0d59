# Three nodes of one region on one machine, in a secure cluster. Run these commands in the root of the repository:
#
#   docker compose -f deploy/compose.yaml up -d --build
#   export ATOLL_TOKEN="$(docker compose -f deploy/compose.yaml exec -T eu-1 cat /var/lib/atoll/secrets/first-admin-token)"
#   docker compose -f deploy/compose.yaml exec -e ATOLL_TOKEN eu-1 atoll --gateway http://172.30.57.11:6570 status
#
# The service `setup` creates the cluster and gives the other nodes their join tokens. A test runs the same commands
# with these settings as plain processes; the containers themselves were never run.
name: atoll

x-node: &node
  build:
    context: ..
  image: atoll
  restart: on-failure
  # When stopped, a node hands over its primaries, answers pending calls and syncs its disk.
  stop_grace_period: 75s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536

services:
  eu-1:
    <<: *node
    environment:
      ATOLL_NODE__NAME: eu-1
      ATOLL_NODE__ZONE: eu-a
      ATOLL_LISTEN__GRPC: 172.30.57.11:6570
      ATOLL_LISTEN__HTTP: 172.30.57.11:6571
      ATOLL_LISTEN__PEER: 172.30.57.11:6572
      ATOLL_LISTEN__LINK: 172.30.57.11:6573
      ATOLL_LISTEN__GOSSIP: 172.30.57.11:6574
    ports: ["127.0.0.1:6570:6570", "127.0.0.1:6571:6571"]
    networks: { region: { ipv4_address: 172.30.57.11 } }
    volumes: ["./compose:/etc/atoll:ro", "eu-1:/var/lib/atoll"]

  eu-2:
    <<: *node
    depends_on: { setup: { condition: service_completed_successfully } }
    environment:
      ATOLL_NODE__NAME: eu-2
      ATOLL_NODE__ZONE: eu-b
      ATOLL_LISTEN__GRPC: 172.30.57.12:6570
      ATOLL_LISTEN__HTTP: 172.30.57.12:6571
      ATOLL_LISTEN__PEER: 172.30.57.12:6572
      ATOLL_LISTEN__LINK: 172.30.57.12:6573
      ATOLL_LISTEN__GOSSIP: 172.30.57.12:6574
      ATOLL_CLUSTER__JOIN_TOKEN_FILE: /join/eu-2
    ports: ["127.0.0.1:6580:6570", "127.0.0.1:6581:6571"]
    networks: { region: { ipv4_address: 172.30.57.12 } }
    volumes: ["./compose:/etc/atoll:ro", "eu-2:/var/lib/atoll", "join:/join:ro"]

  eu-3:
    <<: *node
    depends_on: { setup: { condition: service_completed_successfully } }
    environment:
      ATOLL_NODE__NAME: eu-3
      ATOLL_NODE__ZONE: eu-c
      ATOLL_LISTEN__GRPC: 172.30.57.13:6570
      ATOLL_LISTEN__HTTP: 172.30.57.13:6571
      ATOLL_LISTEN__PEER: 172.30.57.13:6572
      ATOLL_LISTEN__LINK: 172.30.57.13:6573
      ATOLL_LISTEN__GOSSIP: 172.30.57.13:6574
      ATOLL_CLUSTER__JOIN_TOKEN_FILE: /join/eu-3
    ports: ["127.0.0.1:6590:6570", "127.0.0.1:6591:6571"]
    networks: { region: { ipv4_address: 172.30.57.13 } }
    volumes: ["./compose:/etc/atoll:ro", "eu-3:/var/lib/atoll", "join:/join:ro"]

  setup:
    <<: *node
    healthcheck: { disable: true }
    entrypoint: [sh, /etc/atoll/setup.sh, "172.30.57.11:6572", "172.30.57.11:6570", /eu-1, /var/lib/atoll]
    command: []
    depends_on: [eu-1]
    # An empty node accepts `atoll init` only from its own machine.
    network_mode: service:eu-1
    volumes: ["./compose:/etc/atoll:ro", "eu-1:/eu-1:ro", "join:/var/lib/atoll"]

networks:
  region:
    ipam: { config: [{ subnet: 172.30.57.0/24 }] }

volumes: { eu-1: {}, eu-2: {}, eu-3: {}, join: {} }
