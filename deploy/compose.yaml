# Three MultiPaxos replicas and the console. Run `docker compose up` in this directory (or docker-compose 1.29+), then
#
#     docker compose exec replica-1 synod put message hello
#     etcdctl --endpoints 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 put colour blue
#     MLFLOW_TRACKING_URI=http://127.0.0.1:8400 python train.py      # the console is at that address too
#
# Data is in the volumes data-1 to data-3, and the files of runs in artifacts. `docker compose down` keeps them and
# `docker compose down --volumes` deletes them all.
#
#     docker compose --profile observe up        # Prometheus at 127.0.0.1:9090, Grafana at 127.0.0.1:3000 as well
#
# There is neither TLS nor a password: ports are published on the loopback address only. compose.tls.yaml adds TLS.
# Add it before you enable authentication, because clients in containers send no credentials without it.
#
# Never delete just one data volume: a replica without its data has forgotten what it promised, and does not start.
# docs/how-to/docker.md shows how to replace a lost volume, upgrade, and add teams or an application.

x-synod: &synod
  image: ${SYNOD_IMAGE:-synod:local}
  pull_policy: never # replica-1 builds it; a registry's image of that name is not Synod
  command: ["serve"]
  stop_grace_period: 15s
  restart: unless-stopped
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]

x-endpoints: &endpoints
  # For clients inside a container, where the published addresses do not work.
  SYNOD_ENDPOINTS: "replica-1:7001,replica-2:7001,replica-3:7001"

x-settings: &settings
  <<: *endpoints
  SYNOD_CLUSTER: compose
  SYNOD_DATA: /data/replica
  SYNOD_BOOTSTRAP: "true" # only the first start formats an empty volume: see SYNOD_BOOTSTRAP_MARKER
  SYNOD_INITIAL_IDS: "true" # a replacement for a lost volume has its id in its own volume
  SYNOD_MEMBERS: "1=replica-1:7101/replica-1:7001,2=replica-2:7101/replica-2:7001,3=replica-3:7101/replica-3:7001"
  # Containers connect to port 7001, and are given those addresses. The host's clients arrive at 7002, and get these.
  SYNOD_LISTENERS: "0.0.0.0:7002,\
    1=127.0.0.1:${REPLICA_1_PORT:-7001},\
    2=127.0.0.1:${REPLICA_2_PORT:-7002},\
    3=127.0.0.1:${REPLICA_3_PORT:-7003}"
  SYNOD_LISTEN_PEER: "0.0.0.0:7101"
  SYNOD_LISTEN_CLIENT: "0.0.0.0:7001"
  SYNOD_LISTEN_METRICS: "0.0.0.0:7201"
  SYNOD_SECURITY_ALLOW_PLAIN_TEXT: "true" # the network is private, and ports are published on loopback
  SYNOD_ETCD_ENABLED: "true"
  # Clients send their files to the console, from the host or from a container; `synod md root` overrides this.
  SYNOD_ARTIFACT_ROOT_LOCATION: /artifacts
  SYNOD_ARTIFACT_ROOT_CONSOLES: "http://127.0.0.1:${CONSOLE_PORT:-8400},http://console:8400"

services:
  replica-1:
    <<: *synod
    build: # here only: services that build the same tag do so in parallel
      context: ..
      dockerfile: deploy/Dockerfile
      args:
        BASE: ${SYNOD_BASE:-python:3.14-slim-bookworm}
    environment: {<<: *settings, SYNOD_REPLICA: "1", SYNOD_BOOTSTRAP_MARKER: /markers/replica-1}
    ports: ["127.0.0.1:${REPLICA_1_PORT:-7001}:7002"]
    volumes: ["data-1:/data", "markers:/markers"]
  replica-2:
    <<: *synod
    environment: {<<: *settings, SYNOD_REPLICA: "2", SYNOD_BOOTSTRAP_MARKER: /markers/replica-2}
    ports: ["127.0.0.1:${REPLICA_2_PORT:-7002}:7002"]
    volumes: ["data-2:/data", "markers:/markers"]
  replica-3:
    <<: *synod
    environment: {<<: *settings, SYNOD_REPLICA: "3", SYNOD_BOOTSTRAP_MARKER: /markers/replica-3}
    ports: ["127.0.0.1:${REPLICA_3_PORT:-7003}:7002"]
    volumes: ["data-3:/data", "markers:/markers"]

  console:
    <<: *synod
    command: console --host 0.0.0.0 --plain --allow-host console --metrics-listen 0.0.0.0:8401 ${CONSOLE_FLAGS:-}
    environment: {<<: *endpoints, SYNOD_ARTIFACTS: /artifacts}
    depends_on: ["replica-1", "replica-2", "replica-3"]
    ports: ["127.0.0.1:${CONSOLE_PORT:-8400}:8400"]
    volumes: ["artifacts:/artifacts", "console:/data"] # /data has caches, and any key and token for webhooks
    healthcheck: # the image's check is for a replica
      test: ["CMD", "python3", "-I", "-S", "/opt/synod/health.py", "--console", "127.0.0.1:8400"]

  # `docker compose run --rm backup` adds a complete backup to the volume backups. See docs/how-to/backup.md.
  backup:
    <<: *synod
    profiles: ["backup"]
    restart: "no"
    command: ["backup", "backups", "--all", "--allow-missing-external", "--keep", "48", "--timeout", "60"]
    environment: {<<: *endpoints, SYNOD_ARTIFACTS: /artifacts, SYNOD_TOKEN: "${SYNOD_TOKEN:-}"}
    volumes: ["artifacts:/artifacts", "backups:/data"]
    healthcheck: {disable: true}

  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    profiles: ["observe"]
    command: ["--config.file=/etc/prometheus/prometheus.yaml", "--storage.tsdb.path=/prometheus"]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./observability/prometheus.yaml:/etc/prometheus/prometheus.yaml:ro
      - ./observability/alerts.yaml:/etc/prometheus/alerts.yaml:ro
  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.1}
    profiles: ["observe"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/synod/dashboards/synod.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./observability/datasource.yaml:/etc/grafana/provisioning/datasources/synod.yaml:ro
      - ./observability/dashboards.yaml:/etc/grafana/provisioning/dashboards/synod.yaml:ro
      - ./observability/synod.json:/etc/synod/dashboards/synod.json:ro

volumes:
  data-1:
  data-2:
  data-3:
  markers: # which replicas have had data
  artifacts:
  console:
  backups:
