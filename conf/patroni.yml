# One of two PostgreSQL servers for a trial on one machine, using "hraftd dev". To create the
# second server's file:
#
#     sed "s/pg0/pg1/; s/5430/5431/; s/8000/8001/" patroni.yml > patroni1.yml
#
# "trust" admits every local user, and fsync=off may lose data. Do not use this in production.
scope: class
name: pg0
restapi:
  listen: 127.0.0.1:8000
etcd3:
  hosts: localhost:11000,localhost:11001,localhost:11002
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 5
    postgresql:
      use_pg_rewind: true
  initdb:
  - encoding: UTF8
  - data-checksums
postgresql:
  listen: 127.0.0.1:5430
  data_dir: pg0
  # The path on Debian and Ubuntu; the number is PostgreSQL's major version.
  bin_dir: /usr/lib/postgresql/15/bin
  pgpass: pg0.pass
  pg_hba:
  - local all all trust
  - host all all 127.0.0.1/32 trust
  - host replication all 127.0.0.1/32 trust
  authentication:
    superuser: {username: postgres, password: one}
    replication: {username: replicator, password: two}
    rewind: {username: rewind, password: three}
  parameters:
    unix_socket_directories: /tmp
    shared_buffers: 16MB
    fsync: "off"
