# Three MultiPaxos replicas. Run `docker compose up --build` in this directory (or docker-compose 1.29+), then
#
#     synod put message hello                             # from a checkout
#     docker compose exec replica-1 synod get message     # or without one
#
# with the replicas at 127.0.0.1:7001, 7002 and 7003. Data is in the volumes data-1 to data-3; `docker compose down`
# keeps them and `docker compose down --volumes` deletes them all. Never delete just one of them: a replica without its
# data has forgotten what it promised, and its peers refuse it.
#
#     docker compose --profile observe up        # Prometheus at 127.0.0.1:9090, Grafana at 127.0.0.1:3000 as well
#
# There is neither TLS nor a password: ports are published on the loopback address only.

x-replica: &replica
  image: ${SYNOD_IMAGE:-synod:local}
  build:
    context: ..
    dockerfile: deploy/Dockerfile
    args:
      BASE: ${SYNOD_BASE:-python:3.11-slim-bookworm}
  command: ["serve"]
  stop_grace_period: 15s
  restart: unless-stopped
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings
  SYNOD_CLUSTER: compose
  SYNOD_DATA: /data/replica
  SYNOD_BOOTSTRAP: "true" # an empty volume is formatted; existing data is kept
  SYNOD_MEMBERS: "1=replica-1:7101/127.0.0.1:7001,2=replica-2:7101/127.0.0.1:7002,3=replica-3:7101/127.0.0.1:7003"
  SYNOD_LISTEN_PEER: "0.0.0.0:7101"
  SYNOD_LISTEN_CLIENT: "0.0.0.0:7001"
  SYNOD_LISTEN_METRICS: "0.0.0.0:7201"
  # For `synod` inside a container: the published addresses above do not work there.
  SYNOD_ENDPOINTS: "replica-1:7001,replica-2:7001,replica-3:7001"

services:
  replica-1:
    <<: *replica
    environment: {<<: *settings, SYNOD_REPLICA: "1"}
    ports: ["127.0.0.1:7001:7001"]
    volumes: ["data-1:/data"]
  replica-2:
    <<: *replica
    environment: {<<: *settings, SYNOD_REPLICA: "2"}
    ports: ["127.0.0.1:7002:7001"]
    volumes: ["data-2:/data"]
  replica-3:
    <<: *replica
    environment: {<<: *settings, SYNOD_REPLICA: "3"}
    ports: ["127.0.0.1:7003:7001"]
    volumes: ["data-3:/data"]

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
