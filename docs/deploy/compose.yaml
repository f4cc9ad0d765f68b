# Three founders and a worker on one host. They need the image `dchan` and the file identity/identity.pem.

# The directory is mounted, because the mount of a single file would keep the old one after a renewal. It must not contain
# ca.key, with which any container could issue certificates.
x-identity: &identity
  type: bind
  source: ./identity
  target: /identity
  read_only: true
  bind: { create_host_path: false }

x-node: &node
  image: dchan
  restart: unless-stopped
  mem_limit: 1g           # the founders refuse pushes before they reach it
  stop_grace_period: 5m   # longer than the longest job
  logging: { driver: local }  # rotates the logs, which Docker's default does not
  environment:
    DCHAN_PEERS: dchan-0:7001,dchan-1:7001,dchan-2:7001
    DCHAN_IDENTITY: /identity/identity.pem

services:
  dchan-0:
    <<: *node
    command: node --listen [::]:7001 --advertise dchan-0:7001 --data /data
    volumes: [*identity, "data-0:/data"]
  dchan-1:
    <<: *node
    command: node --listen [::]:7001 --advertise dchan-1:7001 --data /data
    volumes: [*identity, "data-1:/data"]
  dchan-2:
    <<: *node
    command: node --listen [::]:7001 --advertise dchan-2:7001 --data /data
    volumes: [*identity, "data-2:/data"]
  worker:
    <<: *node
    command: work numbers -- echo got {}
    volumes: [*identity]
    depends_on: [dchan-0, dchan-1, dchan-2]

volumes: { data-0: {}, data-1: {}, data-2: {} }
