# A cluster of three nodes, with a route to two web servers (origins). It needs only Docker:
#
#   docker compose -f docker-compose.cluster.yml up --wait
#   curl -i http://127.0.0.1:8081/
#
# docs/start/containers.md has more to try, and the variables of this file.

x-service: &service
  image: "${PHALANX_IMAGE:-phalanx:dev}"
  # No registry has the image: origin1 builds it for all services.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *service
  # The origins' names must resolve before the first request.
  depends_on: [origin1, origin2]
  restart: "no"
  stop_grace_period: 20s
  healthcheck:
    test: ["CMD", "/gwnode", "health"]
    interval: 2s
    # Includes Docker's startup time for the command, which takes seconds on a busy machine.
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
  # Exceeds the health check interval, so a stopping node is unhealthy before its ports close.
  PHALANX_SHUTDOWN_DELAY: 3s

# Adds floating IPs to the network namespace of its node, so that the node needs no capability.
x-announcer: &announcer
  <<: *service
  profiles: [floating-ip]
  command: ["announcer", "--socket", "/announcer/socket", "--allow", "${CLIENTS_NET:-10.214.0}.192/26"]
  # Docker gives capabilities only to root. The node is in this group, so it can use the socket.
  user: "0:65532"
  # A restarted node has a new network namespace. The announcer then exits, and Docker restarts
  # it in the new namespace.
  restart: unless-stopped
  cap_add: [NET_ADMIN, NET_RAW]
  healthcheck:
    disable: true

x-origin: &origin
  <<: *service
  networks: [clients]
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
      # Only a new cluster gets this config, so a second `up` keeps your changes.
      PHALANX_INITIAL_CONFIG: |
        version: 1
        upstreams:
          origins:
            targets:
              - address: origin1:8080
              - address: origin2:8080
        policies:
          shared-limit:
            type: rate-limit
            by: route
            limit: {requests: 20, per: 10s}
        routes:
          example:
            match:
              - path: {prefix: /}
            policies: [shared-limit]
            upstream: origins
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
    build:
      context: .
      args: {BUILD_OPTION: --debug}
    hostname: origin1
    command: ["origin", "--name", "origin1", "--listen", "0.0.0.0:8080"]
  origin2:
    <<: *origin
    # docker-compose 1 needs this to build the image first.
    depends_on: [origin1]
    hostname: origin2
    command: ["origin", "--name", "origin2", "--listen", "0.0.0.0:8080"]

# The networks are separate, so a partition between the nodes does not affect clients and origins.
networks:
  clients:
    ipam:
      config:
        # Containers get addresses from the lower half. Floating IPs use .192 to .254.
        - subnet: "${CLIENTS_NET:-10.214.0}.0/24"
          ip_range: "${CLIENTS_NET:-10.214.0}.0/25"
          gateway: "${CLIENTS_NET:-10.214.0}.1"
  # This network is internal, so Docker publishes the ports on `clients`.
  peers: {internal: true}

volumes:
  node1: {}
  node2: {}
  node3: {}
  shared: {}
  announcer1: {}
  announcer2: {}
  announcer3: {}
