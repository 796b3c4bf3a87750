# Three nodes and two origins that form a cluster by themselves. Works with docker-compose 1.29 and with docker compose.
#
#   cargo xtask dist image                                         the image phalanx:dev
#   docker-compose -f docker-compose.cluster.yml up -d
#   docker-compose -f docker-compose.cluster.yml exec node1 /gwctl cluster status
#   docker-compose -f docker-compose.cluster.yml exec node1 /gwctl floating-ip add public --ip 10.214.0.200
#
# To be set in the environment: PHALANX_IMAGE, and the ports on this machine as NODE1_PROXY_PORT and NODE1_ADMIN_PORT.
# CLIENTS_NET replaces 10.214.0 in the subnet of `clients` and in the floating IP.
version: "3.8"

x-node: &node
  image: "${PHALANX_IMAGE:-phalanx:dev}"
  restart: "no"
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: ["CMD", "/gwnode", "health"]
    interval: 2s
    # Includes the time in which Docker starts the command, which is seconds on a busy machine.
    timeout: 10s
    retries: 15
    start_period: 20s

x-settings: &settings
  PHALANX_DATA: /data
  PHALANX_PROXY: 0.0.0.0:8080
  PHALANX_PEER: 0.0.0.0:7000
  PHALANX_ADMIN: 0.0.0.0:9000
  PHALANX_JOIN_TOKEN_FILE: /shared/join-token
  PHALANX_ANNOUNCER: /announcer/socket
  # Longer than between two looks at its health: docker's ports break off what a closed listener would refuse.
  PHALANX_SHUTDOWN_DELAY: 3s

# Adds floating IPs to the network namespace of its node, so that the node needs no capability.
x-announcer: &announcer
  image: "${PHALANX_IMAGE:-phalanx:dev}"
  command: ["announcer", "--socket", "/announcer/socket", "--allow", "${CLIENTS_NET:-10.214.0}.192/26"]
  # Docker gives capabilities only to root. The node is in this group, so it can use the socket.
  user: "0:65532"
  # A restarted node has a new network namespace. The announcer then exits, and Docker restarts it there.
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  cap_add: [NET_ADMIN, NET_RAW]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    disable: true

x-origin: &origin
  image: "${PHALANX_IMAGE:-phalanx:dev}"
  networks: [clients]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    disable: true

services:
  node1:
    <<: *node
    hostname: node1
    environment:
      <<: *settings
      PHALANX_NAME: node1
      PHALANX_ADVERTISE: node1.peers:7000
      PHALANX_ADMIN_ADVERTISE: node1:9000
      PHALANX_BOOTSTRAP: init
      PHALANX_ADMIN_TOKEN_FILE: /shared/admin-token
    networks:
      clients: {}
      peers: {aliases: [node1.peers]}
    ports: ["127.0.0.1:${NODE1_PROXY_PORT:-8081}:8080", "127.0.0.1:${NODE1_ADMIN_PORT:-9081}:9000"]
    volumes: ["node1:/data", "shared:/shared", "announcer1:/announcer:ro"]
  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *settings
      PHALANX_NAME: node2
      PHALANX_ADVERTISE: node2.peers:7000
      PHALANX_ADMIN_ADVERTISE: node2:9000
      PHALANX_BOOTSTRAP: join
      PHALANX_JOIN: node1.peers:7000
    networks:
      clients: {}
      peers: {aliases: [node2.peers]}
    ports: ["127.0.0.1:${NODE2_PROXY_PORT:-8082}:8080", "127.0.0.1:${NODE2_ADMIN_PORT:-9082}:9000"]
    volumes: ["node2:/data", "shared:/shared", "announcer2:/announcer:ro"]
  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *settings
      PHALANX_NAME: node3
      PHALANX_ADVERTISE: node3.peers:7000
      PHALANX_ADMIN_ADVERTISE: node3:9000
      PHALANX_BOOTSTRAP: join
      PHALANX_JOIN: node1.peers:7000
    networks:
      clients: {}
      peers: {aliases: [node3.peers]}
    ports: ["127.0.0.1:${NODE3_PROXY_PORT:-8083}:8080", "127.0.0.1:${NODE3_ADMIN_PORT:-9083}:9000"]
    volumes: ["node3:/data", "shared:/shared", "announcer3:/announcer:ro"]

  announcer1:
    <<: *announcer
    network_mode: service:node1
    volumes: ["announcer1:/announcer"]
  announcer2:
    <<: *announcer
    network_mode: service:node2
    volumes: ["announcer2:/announcer"]
  announcer3:
    <<: *announcer
    network_mode: service:node3
    volumes: ["announcer3:/announcer"]

  origin1:
    <<: *origin
    hostname: origin1
    command: ["origin", "--name", "origin1", "--listen", "0.0.0.0:8080"]
  origin2:
    <<: *origin
    hostname: origin2
    command: ["origin", "--name", "origin2", "--listen", "0.0.0.0:8080"]

# Apart, as the nodes of a real cluster often are: what cuts the nodes off from each other leaves clients and origins be.
networks:
  clients:
    ipam:
      config:
        # Docker gives containers only addresses of the lower half. Floating IPs are from .192 to .254.
        - subnet: "${CLIENTS_NET:-10.214.0}.0/24"
          ip_range: "${CLIENTS_NET:-10.214.0}.0/25"
          gateway: "${CLIENTS_NET:-10.214.0}.1"
  # No way out of it, so that the published ports are those of `clients`.
  peers: {internal: true}

volumes:
  node1: {}
  node2: {}
  node3: {}
  shared: {}
  announcer1: {}
  announcer2: {}
  announcer3: {}
