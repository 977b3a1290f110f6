# Three nodes on one machine: podman compose --file conf/compose.yaml up --build
# Programs on this machine find them at localhost:11000, :11001 and :11002.

x-node: &node
  image: hraftd
  # node0 builds the image for all nodes; never look for that name in a registry.
  pull_policy: never
  # All nodes use the same command. The name "hraftd" resolves to all three.
  entrypoint:
    - /bin/sh
    - -c
    - >-
      exec hraftd --id "$$(hostname)"
      --haddr 0.0.0.0:11000 --hadv "$$(hostname):11000"
      --raddr 0.0.0.0:12000 --radv "$$(hostname):12000"
      --expect 3 --join hraftd:11000 --on-follower forward
      /var/lib/hraftd/data
  command: []
  networks:
    default:
      aliases: [hraftd]
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node0:
    <<: *node
    build:
      context: ..
      dockerfile: conf/Containerfile
    hostname: node0
    ports: ["127.0.0.1:11000:11000"]
    volumes: ["node0:/var/lib/hraftd"]
  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:11001:11000"]
    volumes: ["node1:/var/lib/hraftd"]
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:11002:11000"]
    volumes: ["node2:/var/lib/hraftd"]

volumes:
  node0:
  node1:
  node2:
