# Three nodes with TLS, each with its own network namespace, name and key. From the repository's root:
#   docker compose -f deploy/compose.yaml build
#   docker compose -f deploy/compose.yaml run --rm certs                  once, and to rotate the certificates
#   docker compose -f deploy/compose.yaml up --detach
#   docker compose -f deploy/compose.yaml run --rm cli cluster init       once: bootstraps it, with access control
#   docker compose -f deploy/compose.yaml run --rm cli user create worker --role admin
#   docker compose -f deploy/compose.yaml up --wait worker                with deploy/worker/worker.toml, if you have jobs
#
# A node with an empty volume joins under a new id, or waits. To replace a lost volume, see
# docs/operations/install.md.
name: holdfast

x-node: &node
  image: holdfast
  pull_policy: never
  restart: always
  # A minimal init process forwards signals, so that SIGTERM works from the moment the container starts.
  init: true
  stop_grace_period: 25s
  # The three containers share this machine. At its first start, each one gets a process per CPU given here.
  # Docker refuses more CPUs than the machine has.
  cpus: ${NODE_CPUS:-1}
  environment: &environment
    HOLDFAST_TLS_CA_FILE: /tls/ca.crt
    HOLDFAST_TLS_CERT_FILE: /tls/tls.crt
    HOLDFAST_TLS_KEY_FILE: /tls/tls.key
  # http.client connects to the node directly, even if https_proxy is set.
  healthcheck:
    test:
      - CMD-SHELL
      - >-
        python -c "import http.client as h, ssl;
        c = h.HTTPSConnection('127.0.0.1:7500', context=ssl.create_default_context(cafile='/tls/ca.crt'));
        c.request('GET', '/readyz'); exit(c.getresponse().status != 200)"
    interval: 5s
    timeout: 2s
    start_period: 20s

services:
  cache-1:
    <<: *node
    build: {context: .., dockerfile: deploy/Containerfile}
    # For the console at https://127.0.0.1:7400/, see docs/operations/security.md:
    # ports: ["127.0.0.1:7400:7400"]
    environment:
      <<: *environment
      HOLDFAST_ADVERTISE: cache-1:7400
    volumes:
      - ./node.example.toml:/etc/holdfast/node.toml:ro
      - node-1:/var/lib/holdfast
      - tls-1:/tls:ro
  cache-2:
    <<: *node
    environment:
      <<: *environment
      HOLDFAST_ADVERTISE: cache-2:7400
    volumes:
      - ./node.example.toml:/etc/holdfast/node.toml:ro
      - node-2:/var/lib/holdfast
      - tls-2:/tls:ro
  cache-3:
    <<: *node
    environment:
      <<: *environment
      HOLDFAST_ADVERTISE: cache-3:7400
    volumes:
      - ./node.example.toml:/etc/holdfast/node.toml:ro
      - node-3:/var/lib/holdfast
      - tls-3:/tls:ro

  # The only container that sees the CA's key. It runs as root so that it can make the nodes' user own their keys.
  certs:
    image: holdfast
    pull_policy: never
    profiles: [tools]
    user: root
    network_mode: none
    working_dir: /ca
    entrypoint:
      - sh
      - -ec
      - |
        [ -e certs/ca.key ] || holdfast certs ca
        for id in 1 2 3; do holdfast certs node --replace --file node-$$id cache-$$id 127.0.0.1; done
        for name in admin worker; do holdfast certs client --replace $$name; done
        for name in node-1 node-2 node-3 admin worker; do
          install -m 0644 certs/ca.crt /tls/$$name/ca.crt
          install -m 0644 certs/$$name.crt /tls/$$name/tls.crt
          install -m 0600 -o 10001 certs/$$name.key /tls/$$name/tls.key
        done
    volumes:
      - ca:/ca
      - tls-1:/tls/node-1
      - tls-2:/tls/node-2
      - tls-3:/tls/node-3
      - tls-admin:/tls/admin
      - tls-worker:/tls/worker

  # Runs jobs. Put its destinations and secrets into ./worker, readable by user 10001; see worker.example.toml.
  worker:
    image: holdfast
    pull_policy: never
    profiles: [worker]
    restart: always
    init: true
    stop_grace_period: 20s
    command: [worker, --config, /etc/holdfast-worker/worker.toml, --http, "0.0.0.0:7600", --log-format, json]
    environment:
      HOLDFAST_ENDPOINTS: cache-1:7400,cache-2:7400,cache-3:7400
      HOLDFAST_TLS_CA: /tls/ca.crt
      HOLDFAST_TLS_CERT: /tls/tls.crt
      HOLDFAST_TLS_KEY: /tls/tls.key
    healthcheck:
      test:
        - CMD-SHELL
        - >-
          python -c "import http.client as h; c = h.HTTPConnection('127.0.0.1:7600');
          c.request('GET', '/readyz'); exit(c.getresponse().status != 200)"
      interval: 5s
      timeout: 2s
      start_period: 20s
    volumes:
      - ./worker:/etc/holdfast-worker:ro
      - tls-worker:/tls:ro

  # The command line. An application needs the same network and variables.
  cli:
    image: holdfast
    pull_policy: never
    profiles: [tools]
    command: [cluster, status]
    environment:
      HOLDFAST_ENDPOINTS: cache-1:7400,cache-2:7400,cache-3:7400
      HOLDFAST_TLS_CA: /tls/ca.crt
      HOLDFAST_TLS_CERT: /tls/tls.crt
      HOLDFAST_TLS_KEY: /tls/tls.key
    volumes:
      - tls-admin:/tls:ro

volumes:
  node-1:
  node-2:
  node-3:
  ca:
  tls-1:
  tls-2:
  tls-3:
  tls-admin:
  tls-worker:
